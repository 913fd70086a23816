//! Puts the newest results into the documentation. Only the text between two markers is replaced.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::files;
use crate::trials::Outcome;

/// The trial whose figures the README must show, whose plot the page has, and whose machine is that of the page.
const MAIN: &str = "writes";
/// Marks the figures of a trial, followed by its name and ` -->`.
const BEGIN_OF_TRIAL: &str = "<!-- figures of ";
const END: &str = "<!-- end of the figures -->";
/// Marks the machine of all figures that name no other.
const BEGIN_OF_MACHINE: &str = "<!-- the machine -->";
/// Begins the note of figures that are from another machine.
const OTHER_MACHINE: &str = "- machine: ";

/// Replaces the marked figures of the documentation by the newest results. Figures without a result stay.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Folder with the JSON files
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    from: PathBuf,
    /// Folder with performance.md and its plots
    #[arg(long, value_name = "DIR", default_value = "docs")]
    docs: PathBuf,
    /// A file with marks for the most important figures
    #[arg(long, value_name = "FILE")]
    readme: Option<PathBuf>,
}

/// The marker that the figures of a trial follow.
fn begin_of(trial: &str) -> String {
    format!("{BEGIN_OF_TRIAL}{trial} -->")
}

/// The short tables of an outcome, or else its whole table, as Markdown.
fn tables(outcome: &Outcome) -> Vec<String> {
    if outcome.summaries.is_empty() { vec![unpadded(&outcome.table())] } else { outcome.summaries.clone() }
}

/// The figures for a page that names the `machine` of its figures, if it does.
fn for_page(outcome: &Outcome, machine: Option<&str>) -> String {
    let mut notes = outcome.method();
    if outcome.is_noisy() {
        notes.push("the machine was noisy".to_owned());
    }
    let text = format!("{}\n\n- {}", tables(outcome).join("\n\n"), notes.join("\n- "));
    let own = outcome.machine.to_string();
    if machine == Some(&own) { text } else { format!("{text}\n{OTHER_MACHINE}{own}") }
}

/// The README shows only the first table, and of the notes only that the machine was noisy.
fn for_readme(outcome: &Outcome) -> String {
    let noise = if outcome.is_noisy() { " of a noisy machine" } else { "" };
    format!("{}\n\nMeasured on {} cores{noise}.", tables(outcome)[0], outcome.machine.cores)
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let page = args.docs.join("performance.md");
    let mut text = read(&page)?;
    let mut all = Vec::new();
    for trial in trials(&text) {
        let Some(file) = newest(&args.from, &format!("-{trial}.json"))? else { continue };
        let outcome: Outcome = files::load(&file)?;
        if trial == MAIN {
            text = with_machine(text, &outcome.machine.to_string())?;
            files::write(&args.docs.join(format!("plots/{MAIN}.svg")), &read(&file.with_extension("svg"))?)?;
        }
        all.push((trial, outcome));
    }
    ensure!(!all.is_empty(), "{} has no results that the page shows", args.from.display());
    for (trial, outcome) in &all {
        let new = for_page(outcome, marked(&text, BEGIN_OF_MACHINE));
        text = replace(&text, &begin_of(trial), &new).with_context(|| page.display().to_string())?;
    }
    files::write(&page, &text)?;
    args.readme.iter().try_for_each(|readme| update_readme(readme, &all))
}

/// The README must show the [`MAIN`] trial, and may show others.
fn update_readme(path: &Path, all: &[(String, Outcome)]) -> Result<()> {
    let mut text = read(path)?;
    for (trial, outcome) in all {
        let begin = begin_of(trial);
        if trial == MAIN || text.contains(&begin) {
            text = replace(&text, &begin, &for_readme(outcome)).with_context(|| path.display().to_string())?;
        }
    }
    files::write(path, &text)
}

/// The trials that a page has markers for.
fn trials(text: &str) -> Vec<String> {
    text.lines().filter_map(|line| line.strip_prefix(BEGIN_OF_TRIAL)?.strip_suffix(" -->")).map(str::to_owned).collect()
}

/// Makes `machine` that of the page. Figures from its former machine get a note that names that.
fn with_machine(mut text: String, machine: &str) -> Result<String> {
    let Some(former) = marked(&text, BEGIN_OF_MACHINE).filter(|former| *former != machine).map(str::to_owned) else {
        return Ok(text);
    };
    for trial in trials(&text) {
        let begin = begin_of(&trial);
        let needs_note = |figures: &&str| !figures.is_empty() && !figures.contains(OTHER_MACHINE);
        if let Some(figures) = marked(&text, &begin).filter(needs_note) {
            text = replace(&text, &begin, &format!("{figures}\n{OTHER_MACHINE}{former}"))?;
        }
    }
    replace(&text, BEGIN_OF_MACHINE, machine)
}

/// The newest file in `dir` whose name is a timestamp and `suffix`.
fn newest(dir: &Path, suffix: &str) -> Result<Option<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let is_time = |stem: &str| stem.starts_with(|c: char| c.is_ascii_digit()) && !stem.contains('-');
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let file = names.filter(|name| name.strip_suffix(suffix).is_some_and(is_time)).max().map(|name| dir.join(name));
    file.iter().for_each(|file| println!("figures from {}", crate::shorten(file).display()));
    Ok(file)
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// What stands between the marker `begin` and the next [`END`].
fn marked<'a>(text: &'a str, begin: &str) -> Option<&'a str> {
    Some(text.split_once(begin)?.1.split_once(END)?.0.trim())
}

fn replace(text: &str, begin: &str, figures: &str) -> Result<String> {
    let around = text.split_once(begin).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let (before, after) = around.with_context(|| format!("it lacks `{begin}`, and after it `{END}`"))?;
    Ok(format!("{before}{begin}\n\n{figures}\n\n{END}{after}"))
}

/// A table without the padding that a terminal needs.
fn unpadded(table: &comfy_table::Table) -> String {
    let line = |(at, line): (usize, String)| match at {
        1 => format!("|---|{}", "--:|".repeat(line.matches('|').count().saturating_sub(2))),
        _ => line.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    table.lines().enumerate().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steal::Steal;
    use crate::trials::{etcd_api, writes};

    const PAGE: &str = include_str!("../../docs/performance.md");
    const README: &str = include_str!("../../README.md");

    fn args(dir: &Path, page: &str, readme: &str) -> Args {
        fs::write(dir.join("performance.md"), page).unwrap();
        fs::write(dir.join("README.md"), readme).unwrap();
        Args { from: dir.into(), docs: dir.into(), readme: Some(dir.join("README.md")) }
    }

    #[test]
    fn only_marked_figures_with_a_result_are_replaced_and_the_newest_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (page, readme) = (dir.path().join("performance.md"), dir.path().join("README.md"));
        let trial = |name| format!("{}\nold {name}\n{END}\n", begin_of(name));
        let text = format!("a\n{}{}{}", trial(MAIN), trial("log"), trial("core"));
        let args = args(dir.path(), &text, &text);
        assert!(run(&args).unwrap_err().to_string().contains("has no results"));

        for (started, rate) in [("2T", 222.0), ("1T", 111.0)] {
            let mut outcome = writes::tests::outcome(rate);
            outcome.started = started.into();
            outcome.save(dir.path()).unwrap();
        }
        let mut log = Outcome::new("log", dir.path(), &["entries"]);
        log.row(vec!["777".into()]);
        log.save(dir.path()).unwrap();
        run(&args).unwrap();
        let text = read(&page).unwrap();
        assert!(text.starts_with("a\n") && text.contains(" 222 |") && text.contains("| 777"), "{text}");
        assert_eq!(["old writes", "old log", "old core"].map(|old| text.contains(old)), [false, false, true]);
        let short = read(&readme).unwrap();
        assert!(short.contains("| put, 1 client | 222 |") && short.contains(" cores of a noisy machine."), "{short}");
        assert!(!short.contains("journal"), "{short}");
        assert!(dir.path().join("plots/writes.svg").exists());
        fs::write(&readme, "no marks").unwrap();
        assert!(format!("{:#}", run(&args).unwrap_err()).contains("README.md: it lacks"));
    }

    #[test]
    fn a_run_over_a_delayed_link_changes_only_its_own_table() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path(), PAGE, README);
        let mut outcome = Outcome::new("delay-etcd", dir.path(), &["load", "ours"]);
        outcome.row(vec!["a lone put".into(), "777".into()]);
        outcome.save(dir.path()).unwrap();
        run(&args).unwrap();
        let [page, readme] = ["performance.md", "README.md"].map(|name| read(&dir.path().join(name)).unwrap());
        let begin = format!("{BEGIN_OF_TRIAL}delay-etcd -->");
        assert!(marked(&page, &begin).unwrap().contains("| a lone put | 777 |"), "{page}");
        assert_eq!(replace(&page, &begin, "").unwrap(), replace(PAGE, &begin, "").unwrap());
        assert_eq!(readme, README);
    }

    #[test]
    fn the_documentation_keeps_its_form_and_old_figures_keep_their_machine() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path(), PAGE, README);
        let mut report = writes::tests::outcome(200.0);
        report.machine.cpu = "another processor".into();
        report.save(dir.path()).unwrap();
        let mut outcome = etcd_api::report::tests::outcome();
        outcome.machine = report.machine.clone();
        outcome.stolen_percent = Some(Steal(9.0));
        outcome.save(dir.path()).unwrap();
        run(&args).unwrap();
        run(&args).unwrap();

        let [page, readme] = ["performance.md", "README.md"].map(|name| read(&dir.path().join(name)).unwrap());
        let header = page.lines().find(|line| line.starts_with("| load |")).unwrap();
        assert!([PAGE, README, &readme].iter().all(|text| text.contains(header)), "{header}");
        let figures = marked(&page, &begin_of("etcd-api")).unwrap();
        assert!(figures.ends_with("- the machine was noisy") && !figures.contains("the host took"), "{figures}");
        assert_eq!(page.matches("another processor").count(), 1);
        for trial in ["log", "core"] {
            let figures = marked(&page, &format!("{BEGIN_OF_TRIAL}{trial} -->")).unwrap();
            assert_eq!(figures.matches(OTHER_MACHINE).count(), 1, "{figures}");
        }
    }
}
