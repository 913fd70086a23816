//! Errors as text.

/// The error and all its causes, each told once: the messages of some errors contain their causes.
///
/// An error may have further lines, such as a remedy. The first lines of all causes make one line, and the further lines
/// follow, those of the innermost cause first.
pub(crate) fn told(error: &anyhow::Error) -> String {
    let (mut causes, mut further) = (String::new(), String::new());
    for text in error.chain().map(ToString::to_string) {
        let (cause, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
        if causes.is_empty() {
            cause.clone_into(&mut causes);
        } else if !causes.ends_with(cause) {
            causes = format!("{causes}: {cause}");
        }
        if !further.contains(rest) {
            further.insert_str(0, rest);
        }
    }
    causes + &further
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

    #[test]
    fn remedies_follow_the_line_with_all_causes() {
        let error = anyhow::anyhow!("no disk\nmount it").context("cannot start\nsee the log").context("node 1");
        assert_eq!(told(&error), "node 1: cannot start: no disk\nmount it\nsee the log");
        let repeated = anyhow::anyhow!("no disk\nmount it").context("cannot start: no disk\nmount it");
        assert_eq!(told(&repeated), "cannot start: no disk\nmount it");
    }
}
