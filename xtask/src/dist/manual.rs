//! The manual as the packages have it: the same pages and pictures, without the source code around them.

use std::ops::Range;
use std::path::{Component, Path, PathBuf};

use anyhow::Result;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{copy, files_below, read, write};

/// The parts of the manual outside of `docs`.
const TOP_LEVEL: [&str; 6] =
    ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "LICENSE-APACHE", "LICENSE-MIT"];

/// Copies the manual from the repository at `root` to `out`. A link to a file that stays behind becomes plain text.
pub(super) fn package(root: &Path, out: &Path) -> Result<()> {
    let mut files = files_below(&root.join("docs"))?;
    files.extend(TOP_LEVEL.map(|name| root.join(name)));
    for file in &files {
        let packaged = out.join(file.strip_prefix(root)?);
        if is_page(file) {
            write(&packaged, &without_links_outside(&files, file, &read(file)?))?;
        } else {
            copy(file, &packaged)?;
        }
    }
    Ok(())
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}

/// A link or a picture that refers to a file.
struct Link {
    /// The bytes of the whole link in its page.
    span: Range<usize>,
    /// The bytes of its text.
    text: Range<usize>,
    /// The destination as it is written, such as `../limits.md#shards`.
    destination: String,
}

impl Link {
    /// The file that the link leads to from `page`.
    fn file(&self, page: &Path) -> PathBuf {
        let relative = self.destination.split('#').next().unwrap_or_default();
        let mut file = page.to_owned();
        if !relative.is_empty() {
            file.pop();
        }
        for part in Path::new(relative).components() {
            match part {
                Component::ParentDir => drop(file.pop()),
                part => file.push(part),
            }
        }
        file
    }
}

fn parse(markdown: &str) -> Parser<'_> {
    Parser::new_ext(markdown, Options::ENABLE_TABLES)
}

/// The links of a page in their order, without those to the web.
fn links(markdown: &str) -> Vec<Link> {
    let mut links = Vec::new();
    let mut open: Option<Link> = None;
    for (event, span) in parse(markdown).into_offset_iter() {
        match event {
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) if !dest_url.contains("://") => {
                open = Some(Link { text: span.start..span.start, span, destination: dest_url.into_string() });
            }
            Event::End(TagEnd::Link | TagEnd::Image) => links.extend(open.take()),
            _ => {
                let Some(link) = &mut open else { continue };
                let start = if link.text.is_empty() { span.start } else { link.text.start };
                link.text = start..span.end;
            }
        }
    }
    links
}

fn without_links_outside(files: &[PathBuf], page: &Path, markdown: &str) -> String {
    let mut result = markdown.to_owned();
    for link in links(markdown).into_iter().rev().filter(|link| !files.contains(&link.file(page))) {
        result.replace_range(link.span, &markdown[link.text]);
    }
    result
}

#[cfg(test)]
mod tests;
