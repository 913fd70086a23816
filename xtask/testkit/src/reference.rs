//! The generated pages in `docs/reference`. A test renders each page from its source, and passes it to [`check`].

use std::fs;
use std::path::{Path, PathBuf};

/// Rewrites all pages. Each test that renders one has `reference` in its path.
const REGENERATE: &str = "RAFT_BLESS=1 cargo xtask test -p raft-node reference";

/// The text of a file, given by its path in the repository.
pub fn read(path: &str) -> String {
    fs::read_to_string(in_repository(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Fails unless the file `page` in `docs/reference` has this `text`, below a comment that names its `source`. With
/// `RAFT_BLESS=1`, writes the file instead.
#[track_caller]
pub fn check(page: &str, source: &str, text: &str) {
    let path = in_repository("docs/reference").join(page);
    let rendered = format!("<!-- Generated from {source}. Do not edit; run: {REGENERATE} -->\n\n{}\n", text.trim());
    let stored = fs::read_to_string(&path).unwrap_or_default();
    if stored == rendered {
        return;
    }
    if std::env::var("RAFT_BLESS").is_ok_and(|value| value == "1") {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, rendered).unwrap();
        return;
    }
    let equal = stored.lines().zip(rendered.lines()).take_while(|(old, new)| old == new).count();
    let [old, new] = [&stored, &rendered].map(|text| text.lines().nth(equal).unwrap_or_default());
    panic!("docs/reference/{page}:{} is out of date:\n- {old}\n+ {new}\nRegenerate it: {REGENERATE}", equal + 1);
}

/// A Markdown table with an empty line after it, or nothing if there are no rows.
pub fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| {
        format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|").replace('\n', " ")).join(" | "))
    };
    let rows: String = rows.into_iter().map(line).collect();
    if rows.is_empty() { rows } else { format!("{}|{}\n{rows}\n", line(head.map(str::to_owned)), "---|".repeat(N)) }
}

/// The `text` as inline code, unless it is empty.
pub fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn in_repository(path: &str) -> PathBuf {
    // Tests run in the directory of their package.
    let here = std::env::current_dir().unwrap();
    let is_root = |directory: &&Path| directory.join("Cargo.lock").is_file();
    here.ancestors().find(is_root).expect("tests run within the repository").join(path)
}
