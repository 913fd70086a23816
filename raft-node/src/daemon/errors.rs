//! Errors as text.

/// The error and all its causes, each told once: the messages of some errors contain their causes.
pub(crate) fn told(error: &anyhow::Error) -> String {
    let mut story = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if story.is_empty() {
            story = cause;
        } else if !story.ends_with(&cause) {
            story = format!("{story}: {cause}");
        }
    }
    story
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_once() {
        let io = || std::io::Error::other("no disk");
        let tells_it = raft_node::config::ConfigError::Read { path: "a.toml".into(), source: io() };
        assert_eq!(told(&anyhow::Error::new(tells_it)), "a.toml: no disk");
        assert_eq!(told(&anyhow::Error::new(io()).context("cannot start")), "cannot start: no disk");
    }
}
