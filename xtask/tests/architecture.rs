//! The section "Where Raft is" of ARCHITECTURE.md names only code and tests that exist.
//!
//! The page is packaged without the sources, so it has no links to them. The form of a name tells its file.

use std::fs;
use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};

const HEADING: &str = "\n## Where Raft is\n";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

#[test]
fn the_names_in_the_tables_exist() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let (_, rest) = page.split_once(HEADING).expect("ARCHITECTURE.md has the section");
    let section = rest.split("\n## ").next().unwrap();
    assert!(section.contains("`leader::advance_commit`"), "the tables have left the section");
    let faults = faults(section, |path| fs::read_to_string(root().join("raft-core").join(path)).ok());
    assert!(faults.is_empty(), "ARCHITECTURE.md is out of date:\n{}", faults.join("\n"));
}

/// What is wrong with the names in the tables of `text`, and with the file names in its prose. `read` returns the
/// content of a file of `raft-core`, if the file exists.
fn faults(text: &str, read: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mut faults = Vec::new();
    for line in text.lines() {
        for name in line.split('`').skip(1).step_by(2) {
            if !line.starts_with('|') && !is_file(name) {
                continue;
            }
            let (path, item) = locate(name);
            match (read(&path), item) {
                (None, _) => faults.push(format!("{path} does not exist")),
                (Some(_), None) => {}
                (Some(code), Some(item)) if code.parse().is_ok_and(|code| declares(code, item)) => {}
                (Some(_), Some(item)) => faults.push(format!("{path} has no `{item}`")),
            }
        }
    }
    faults
}

fn is_file(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension == "rs")
}

/// The file that `name` stands for, and the item that this file must declare.
fn locate(name: &str) -> (String, Option<&str>) {
    match name.rsplit_once("::") {
        Some((module, item)) if module.contains("::") => (format!("src/{}.rs", module.replace("::", "/")), Some(item)),
        Some((module, item)) => (format!("src/raft/{module}.rs"), Some(item)),
        None if is_file(name) => (format!("src/raft/{name}"), None),
        None if name.starts_with("rule_") => ("tests/it/rules.rs".to_owned(), Some(name)),
        None if name.starts_with("lab_") => ("src/sim/lab/mod.rs".to_owned(), Some(name)),
        None => (format!("tests/scripts/{name}.txt"), None),
    }
}

/// Whether `code` declares an item or a visible field with this `name`, or a lab test, whose names are strings.
fn declares(code: TokenStream, name: &str) -> bool {
    let mut before = String::new();
    for token in code {
        if let TokenTree::Group(group) = &token {
            if declares(group.stream(), name) {
                return true;
            }
            // `before` stays, so that `pub(crate)` counts as `pub`.
            continue;
        }
        let word = token.to_string();
        let is_declared = is_named(&word, name) && ["fn", "struct", "enum", "const", "pub"].contains(&before.as_str());
        if is_declared || word == format!("\"{name}\"") {
            return true;
        }
        before = word;
    }
    false
}

/// The page shortens the name of a rule's test to its number, which is enough as a filter for `cargo test`.
fn is_named(word: &str, name: &str) -> bool {
    word == name || (name.starts_with("rule_") && word.starts_with(&format!("{name}_")))
}

#[test]
fn a_name_that_is_gone_is_found() {
    let code = "/// `old`\npub struct S { pub(crate) field: u8 } fn new_one() { old(); lab!(\"lab_a\"); } \
                fn rule_12_holds() {}";
    let files = ["src/raft/a.rs", "src/log/b.rs", "src/sim/lab/mod.rs", "tests/it/rules.rs", "tests/scripts/s.txt"];
    let found = |text: &str| faults(text, |path| files.contains(&path).then(|| code.to_owned()));
    for name in ["a::S", "a::field", "log::b::new_one", "lab_a", "rule_12", "s", "a.rs"] {
        assert_eq!(found(&format!("| `{name}` |")), [""; 0], "{name}");
    }
    assert_eq!(found("`prose`, `a.rs` and `b.rs`"), ["src/raft/b.rs does not exist"]);
    // Neither a comment nor a call declares a name.
    assert_eq!(found("| `a::new_one`, `a::old` |"), ["src/raft/a.rs has no `old`"]);
    assert_eq!(found("| `a::new` |"), ["src/raft/a.rs has no `new`"]);
    assert_eq!(found("| `rule_1` |"), ["tests/it/rules.rs has no `rule_1`"]);
    assert_eq!(found("| `lab_b` |"), ["src/sim/lab/mod.rs has no `lab_b`"]);
    assert_eq!(found("| `b::S` |"), ["src/raft/b.rs does not exist"]);
    assert_eq!(found("| `new_one` |"), ["tests/scripts/new_one.txt does not exist"]);
}
