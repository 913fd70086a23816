//! Every link of the manual resolves, in the repository and in the packages.

use super::*;
use crate::workspace;

/// The directories of the repository whose files may refer to the manual.
const DIRECTORIES: [&str; 7] = ["docs", "raft-core", "raft-storage", "raft-net", "raft-node", "benches", "xtask"];

fn files_of_the_repository() -> Vec<PathBuf> {
    let root = workspace::root();
    let below = DIRECTORIES.iter().flat_map(|name| files_below(&root.join(name)).unwrap());
    // `cargo fuzz` builds inside the crates.
    let is_built = |file: &PathBuf| file.strip_prefix(&root).unwrap().iter().any(|part| part == "target");
    below.filter(|file| !is_built(file)).chain(TOP_LEVEL.map(|name| root.join(name))).collect()
}

/// The anchors of the headings, as GitHub makes them.
fn anchors(markdown: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut heading = String::new();
    for event in parse(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut anchor = heading.to_lowercase().replace(' ', "-");
                anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
                anchors.push(anchor);
            }
            _ => {}
        }
    }
    anchors
}

/// The links in `files` that lead to no file, or to no heading in it.
fn broken_links(files: &[PathBuf]) -> Vec<String> {
    let mut broken = Vec::new();
    for page in files.iter().filter(|file| is_page(file)) {
        for link in links(&read(page).unwrap()) {
            let file = link.file(page);
            let resolves = match link.destination.split_once('#') {
                Some((_, anchor)) => read(&file).is_ok_and(|text| anchors(&text).iter().any(|other| other == anchor)),
                None => file.exists(),
            };
            if !resolves {
                broken.push(format!("{}: {}", page.display(), link.destination));
            }
        }
    }
    broken
}

#[test]
fn all_links_resolve_in_the_repository() {
    let broken = broken_links(&files_of_the_repository());
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn all_links_resolve_in_the_packaged_manual() {
    let out = tempfile::tempdir().unwrap();
    package(&workspace::root(), out.path()).unwrap();
    let broken = broken_links(&files_below(out.path()).unwrap());
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    let index = |root: &Path| read(&root.join("docs/README.md")).unwrap();
    assert_eq!(index(out.path()), index(&workspace::root()));
}

#[test]
fn every_page_can_be_reached_from_the_readme() {
    let root = workspace::root();
    let mut reached = vec![root.join("README.md")];
    let mut unread = reached.clone();
    while let Some(page) = unread.pop() {
        for file in links(&read(&page).unwrap()).iter().map(|link| link.file(&page)) {
            if is_page(&file) && file.exists() && !reached.contains(&file) {
                reached.push(file.clone());
                unread.push(file);
            }
        }
    }
    let mut orphans = files_below(&root.join("docs")).unwrap();
    orphans.retain(|file| is_page(file) && !reached.contains(file));
    assert!(orphans.is_empty(), "no link leads to {orphans:?}");
}

#[test]
fn the_pages_that_messages_and_comments_name_exist() {
    let is_in_a_path = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
    let mut missing = Vec::new();
    for file in files_of_the_repository().iter().filter(|file| !is_page(file)) {
        let text = read(file).unwrap();
        for (start, _) in text.match_indices("docs/") {
            let path = Path::new(text[start..].split(|c| !is_in_a_path(c)).next().unwrap().trim_end_matches('.'));
            if is_page(path) && !workspace::root().join(path).exists() {
                missing.push(format!("{}: {}", file.display(), path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages:\n{}", missing.join("\n"));
}

#[test]
fn a_missing_file_and_a_missing_heading_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let page = dir.path().join("a/page.md");
    let text =
        "# The `can-stop` flag, again\n\n[1](#the-can-stop-flag-again) [2](../a/page.md#flag) [3](other.md) `[4](x)`";
    write(&page, text).unwrap();
    let expected = ["../a/page.md#flag", "other.md"].map(|link| format!("{}: {link}", page.display()));
    assert_eq!(broken_links(&[page]), expected);
}

#[test]
fn only_links_to_files_that_stay_behind_become_text() {
    let files = ["/m/a/page.md", "/m/other.md"].map(PathBuf::from);
    let kept = "[here](#top), [there](../other.md#top), [web](https://example.org)";
    let text = format!("[the *type* `Raft`](../src/lib.rs), {kept}, [`x`](x.rs).");
    assert_eq!(without_links_outside(&files, &files[0], &text), format!("the *type* `Raft`, {kept}, `x`."));
}
