//! The names of the workspace's tests, read from the sources so that nothing has to be built.
//!
//! It relies on the layout that rustfmt gives the code, and takes a file's path for its module's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::workspace;

/// A test function.
pub(super) struct Test {
    /// Relative to the workspace.
    pub(super) file: PathBuf,
    /// With its modules, as a test program prints it.
    pub(super) name: String,
}

/// The tests of the working tree, committed or not.
pub(super) fn all() -> Result<Vec<Test>> {
    let root = workspace::root();
    let mut git = Command::new("git");
    git.current_dir(&root).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.rs"]);
    let mut tests = Vec::new();
    for file in workspace::read(&mut git)?.split('\0').filter(|file| root.join(file).is_file()) {
        let path = root.join(file);
        let code = fs::read_to_string(&path).with_context(|| format!("cannot read {file}"))?;
        let module = module_of(&path);
        tests.extend(declared(&code).iter().map(|name| Test { file: file.into(), name: format!("{module}{name}") }));
    }
    Ok(tests)
}

/// `a::b::` for `a/b.rs` and `a/b/mod.rs`, below the nearest directory with a `lib.rs` or a `main.rs`.
fn module_of(file: &Path) -> String {
    let is_root = |dir: &&Path| ["lib.rs", "main.rs"].iter().any(|name| dir.join(name).is_file());
    let Some(relative) = file.ancestors().find(is_root).and_then(|root| file.strip_prefix(root).ok()) else {
        return String::new();
    };
    let relative = relative.with_extension("");
    let modules = relative.iter().filter_map(|part| part.to_str());
    modules.filter(|part| !["lib", "main", "mod"].contains(part)).flat_map(|part| [part, "::"]).collect()
}

/// The tests in `code`, with the inline modules around them. If a macro in it makes tests, the lines that consist of a
/// name and a comma are taken for their names.
fn declared(code: &str) -> Vec<String> {
    let has_macro = code.contains("fn $name()");
    let mut names = Vec::new();
    // Each with the line that closes it.
    let mut modules: Vec<(&str, String)> = Vec::new();
    let mut follows_attribute = false;
    for line in code.lines() {
        let text = line.trim_start();
        modules.pop_if(|(_, end)| end == line);
        let name = if text.starts_with("#[test]") || text.starts_with("#[tokio::test") {
            follows_attribute = true;
            None
        } else if let Some(function) = text.trim_prefix("async ").strip_prefix("fn ") {
            function.split('(').next().filter(|_| std::mem::take(&mut follows_attribute))
        } else if let Some(module) = text.strip_circumfix("mod ", " {") {
            modules.push((module, line.replace(text, "}")));
            None
        } else {
            text.strip_suffix(',').filter(|_| has_macro)
        };
        if let Some(name) = name.filter(|name| name.chars().all(|char| char.is_alphanumeric() || char == '_')) {
            names.push(modules.iter().flat_map(|(module, _)| [module, "::"]).chain([name]).collect());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_are_found_and_inline_modules_are_part_of_their_names() {
        let code = "fn helper() {}\nmod inner {\n    #[tokio::test]\n    async fn first() {\n    }\n    fn other() {}\n}\n\
                    #[test]\n#[should_panic]\nfn second() {\n    argument,\n}\n";
        assert_eq!(declared(code), ["inner::first", "second"]);
        assert_eq!(declared("#[test]\nfn $name() {}\nscripts! {\n    one,\n    two,\n}\n"), ["one", "two"]);
    }

    #[test]
    fn a_test_has_the_name_that_its_program_prints() {
        let name = "mutants::test_names::tests::a_test_has_the_name_that_its_program_prints";
        assert!(all().unwrap().iter().any(|test| test.name == name && test.file.starts_with("xtask/src")));
    }
}
