//! The section "Where Raft is" of ARCHITECTURE.md names only code and tests that exist.
//!
//! Each name there is a link to its file. That file must have this name itself, or declare an item of this name.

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
    assert!(section.contains("[`advance_commit`]("), "the tables have left the section");
    let faults = faults(section, |path| fs::read_to_string(root().join(path)).ok());
    assert!(faults.is_empty(), "ARCHITECTURE.md is out of date:\n{}", faults.join("\n"));
}

/// What is wrong with the names in `text`. `read` returns the content of a file, if the file exists.
fn faults(text: &str, read: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mut faults = Vec::new();
    for line in text.lines() {
        let parts: Vec<&str> = line.split('`').collect();
        for pair in parts[1..].as_chunks::<2>().0 {
            let name = pair[0];
            let Some((path, _)) = pair[1].strip_prefix("](").and_then(|link| link.split_once(')')) else {
                if line.starts_with('|') {
                    faults.push(format!("`{name}` needs a link to its file"));
                }
                continue;
            };
            match read(path) {
                None => faults.push(format!("{path} does not exist")),
                Some(_) if is_named(Path::new(path), name) => {}
                Some(code) if code.parse().is_ok_and(|code| declares(code, name)) => {}
                Some(_) => faults.push(format!("{path} has no `{name}`")),
            }
        }
    }
    faults
}

/// Whether `name` stands for the file itself. The test of a script has the file's name without the extension.
fn is_named(path: &Path, name: &str) -> bool {
    path.ends_with(name) || path.ends_with(format!("{name}.txt"))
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
        let is_declared = word == name && ["fn", "struct", "enum", "const", "pub"].contains(&before.as_str());
        if is_declared || word == format!("\"{name}\"") {
            return true;
        }
        before = word;
    }
    false
}

#[test]
fn a_name_that_is_gone_is_found() {
    let code = "/// `old`\npub struct S { pub(crate) field: u8 } impl S { fn new() { old(); lab!(\"TestOne\"); } }";
    let found = |text: &str| faults(text, |path| ["a.rs", "script.txt"].contains(&path).then(|| code.to_owned()));
    for name in ["S", "field", "new", "TestOne", "a.rs"] {
        assert_eq!(found(&format!("| [`{name}`](a.rs) |")), [""; 0], "{name}");
    }
    assert_eq!(found("`prose` and [`script`](script.txt)"), [""; 0]);
    // Neither a comment nor a call declares a name.
    assert_eq!(found("| [`new`](a.rs), [`old`](a.rs) |"), ["a.rs has no `old`"]);
    assert_eq!(found("| [`a`](a.rs) |"), ["a.rs has no `a`"]);
    assert_eq!(found("| [`new`](b.rs) |"), ["b.rs does not exist"]);
    assert_eq!(found("| `new` |"), ["`new` needs a link to its file"]);
}
