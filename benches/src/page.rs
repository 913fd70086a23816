//! Puts the newest results into the documentation. Only the text between two markers is replaced.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::comparison::{self, Rounds, Row};
use crate::machine::Machine;
use crate::report::{self, ETCD, Other, Report, Scenario};
use crate::scenario::{Load, Repetition};
use crate::trials::{Outcome, etcd_api};
use crate::{plot, table};

/// Marks the figures of `raft-load measure`.
const BEGIN: &str = "<!-- figures: written by `cargo xtask bench page` -->";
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

/// The results of a run or a trial, as Markdown.
struct Figures {
    /// The marker that they follow.
    begin: String,
    machine: Machine,
    /// The README shows only the first.
    tables: Vec<String>,
    notes: Vec<String>,
    /// Whether the notes have a warning. The README only says that the machine was noisy.
    is_disturbed: bool,
}

impl Figures {
    fn of_run(report: &Report) -> Self {
        let mut others: Vec<&Other> = report.others.iter().collect();
        others.sort_by_key(|other| other.name != ETCD);
        let mut tables: Vec<String> = others.iter().map(|other| beside(report, other)).collect();
        if tables.is_empty() {
            tables.push(comparison::alone(report.scenarios.iter().map(|ours| row(ours, None))));
        }
        let settings = &report.settings;
        let mut notes = vec![format!(
            "{} nodes; engine of the log: {}; {} B values, {} keys; rounds: {} of {} s",
            report.nodes,
            report.engine.as_deref().unwrap_or("unknown"),
            settings.value_size,
            settings.keys,
            settings.repetitions,
            settings.seconds
        )];
        // `about` begins with the program and its version, and goes on with the method.
        notes.extend(
            others.iter().filter_map(|other| Some(format!("{}: {}", other.name, other.about.split(',').next()?))),
        );
        let sum =
            |count: fn(&Repetition) -> u64| report.rows().flat_map(|(_, one)| &one.repetitions).map(count).sum::<u64>();
        notes.push(format!(
            "refused writes: {}; failed writes: {}",
            sum(Repetition::refusals),
            sum(Repetition::failures)
        ));
        let warnings = table::warnings(report);
        let is_disturbed = !warnings.is_empty();
        notes.extend(warnings);
        Figures { begin: BEGIN.to_owned(), machine: report.machine.clone(), tables, notes, is_disturbed }
    }

    fn of_trial(trial: &str, outcome: &Outcome) -> Self {
        let tables = match trial {
            "etcd-api" => etcd_api::report::comparisons(outcome),
            _ => vec![unpadded(&outcome.table())],
        };
        let steal = outcome.stolen_percent.filter(|steal| steal.disturbs());
        let has_warning = outcome.notes().iter().any(|note| note.starts_with("warning: "));
        Figures {
            begin: format!("{BEGIN_OF_TRIAL}{trial} -->"),
            machine: outcome.machine.clone(),
            tables,
            notes: outcome.notes(),
            is_disturbed: steal.is_some() || has_warning,
        }
    }

    /// For a page that names the `machine` of its figures, if it does.
    fn for_page(&self, machine: Option<&str>) -> String {
        let text = format!("{}\n\n- {}", self.tables.join("\n\n"), self.notes.join("\n- "));
        let own = self.machine.to_string();
        if machine == Some(&own) { text } else { format!("{text}\n{OTHER_MACHINE}{own}") }
    }

    fn for_readme(&self) -> String {
        let table = self.tables.first().map_or("", String::as_str);
        let noise = if self.is_disturbed { " of a noisy machine" } else { "" };
        format!("{table}\n\nMeasured on {} cores{noise}.", self.machine.cores)
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let page = args.docs.join("performance.md");
    let mut text = read(&page)?;
    let mut all = Vec::new();
    for trial in trials(&text) {
        let Some(file) = newest(&args.from, &format!("-{trial}.json"))? else { continue };
        all.push(Figures::of_trial(&trial, &report::load(&file)?));
    }
    if let Some(file) = newest(&args.from, ".json")? {
        let report = Report::load(&file)?;
        all.push(Figures::of_run(&report));
        text = with_machine(text, &report.machine.to_string())?;
        let mut pictures = plot::of_report(&report)?;
        pictures.retain(|(name, _)| text.contains(&format!("(plots/run-{name}.svg)")));
        plot::save(&args.docs.join("plots"), "run", &pictures)?;
    }
    ensure!(!all.is_empty(), "{} has no results that the page shows", args.from.display());
    for figures in &all {
        let new = figures.for_page(marked(&text, BEGIN_OF_MACHINE));
        text = replace(&text, &figures.begin, &new).with_context(|| page.display().to_string())?;
    }
    report::write(&page, &text)?;
    args.readme.iter().try_for_each(|readme| update_readme(readme, &all))
}

/// The README must show the run, and may show trials.
fn update_readme(path: &Path, all: &[Figures]) -> Result<()> {
    let mut text = read(path)?;
    for figures in all {
        if figures.begin == BEGIN || text.contains(&figures.begin) {
            text = replace(&text, &figures.begin, &figures.for_readme()).with_context(|| path.display().to_string())?;
        }
    }
    report::write(path, &text)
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
        let begin = format!("{BEGIN_OF_TRIAL}{trial} -->");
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

fn beside(report: &Report, other: &Other) -> String {
    let rows = report.scenarios.iter().enumerate().map(|(at, ours)| row(ours, other.scenarios.get(at)));
    comparison::table(&other.name, rows)
}

fn row(ours: &Scenario, theirs: Option<&Scenario>) -> Row {
    let rounds = |scenario: &Scenario| Rounds {
        rates: scenario.repetitions.iter().map(|one| one.throughput).collect(),
        p99: scenario.repetitions.iter().map(|one| one.latency.p99).collect(),
    };
    let load = match ours.load {
        Load::Closed { clients: 1 } => "put, 1 client".to_owned(),
        Load::Closed { clients } => format!("put, {clients} clients"),
        Load::Open { rate } => format!("put, {rate} a second"),
    };
    let is_rate_given = matches!(ours.load, Load::Open { .. });
    Row { load, is_rate_given, ours: rounds(ours), theirs: theirs.map(rounds).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{report, scenario};
    use crate::steal::Steal;

    const PAGE: &str = include_str!("../../docs/performance.md");
    const README: &str = include_str!("../../README.md");

    fn args(dir: &Path, page: &str, readme: &str) -> Args {
        fs::write(dir.join("performance.md"), page).unwrap();
        fs::write(dir.join("README.md"), readme).unwrap();
        Args { from: dir.into(), docs: dir.into(), readme: Some(dir.join("README.md")) }
    }

    /// A run beside the journal and etcd, on the machine of the tests.
    fn compared() -> Report {
        let mut report = report();
        report.machine = Machine::find_out(".".as_ref());
        report.scenarios = vec![scenario(1, &[200.0, 400.0])];
        for (name, about, rate) in [("journal", "this build", 400.0), (ETCD, "etcd 3.5.16, and more", 100.0)] {
            let scenarios = vec![scenario(1, &[rate, 2.0 * rate])];
            report.others.push(Other { name: name.into(), about: about.into(), scenarios });
        }
        report
    }

    #[test]
    fn only_marked_figures_with_a_result_are_replaced_and_the_newest_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (page, readme) = (dir.path().join("performance.md"), dir.path().join("README.md"));
        let trial = |name| format!("{BEGIN_OF_TRIAL}{name} -->\nold {name}\n{END}\n");
        let text = format!("a\n{BEGIN}\nold run\n{END}\n{}{}(plots/run-latency.svg)", trial("log"), trial("core"));
        let args = args(dir.path(), &text, &text);
        assert!(run(&args).unwrap_err().to_string().contains("has no results"));

        for (started, rate) in [("2T", 222.0), ("1T", 111.0)] {
            let mut report = report();
            (report.started, report.scenarios) = (started.into(), vec![scenario(1, &[rate])]);
            report.save(dir.path()).unwrap();
        }
        let mut log = Outcome::new("log", dir.path(), &["entries"]);
        log.row(vec!["777".into()]);
        log.save(dir.path()).unwrap();
        run(&args).unwrap();
        let text = read(&page).unwrap();
        assert!(text.starts_with("a\n") && text.contains(" 222 |") && text.contains("| 777"), "{text}");
        assert_eq!(["old run", "old log", "old core"].map(|old| text.contains(old)), [false, false, true]);
        assert!(read(&readme).unwrap().contains("| put, 1 client | 222 |"));
        assert!(dir.path().join("plots/run-latency.svg").exists());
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
    fn a_run_gets_a_table_for_each_other_cluster_and_etcd_comes_first() {
        let mut report = compared();
        report.scenarios[0].repetitions[0].errors = [("busy".into(), 7), ("unanswered".into(), 2)].into();
        report.scenarios[0].repetitions[0].foreign_cpu = Some(0.5);
        let expected = "| load | ours, op/s | etcd, op/s | ratio | ours, p99 | etcd, p99 |
|---|--:|--:|--:|--:|--:|
| put, 1 client | 300 | 150 | 2.00 (2.00 .. 2.00) | 0.00 ms | 0.00 ms |

| load | ours, op/s | journal, op/s | ratio | ours, p99 | journal, p99 |
|---|--:|--:|--:|--:|--:|
| put, 1 client | 300 | 600 | 0.50 (0.50 .. 0.50) | 0.00 ms | 0.00 ms |

- 3 nodes; engine of the log: unknown; 256 B values, 10 keys; rounds: 2 of 1 s
- etcd: etcd 3.5.16
- journal: this build
- refused writes: 7; failed writes: 2
- warning: in 1 of 6 repetitions the host and other programs had more than 5 % of the machine";
        let figures = Figures::of_run(&report);
        assert_eq!(figures.for_page(Some(&report.machine.to_string())), expected);
        let readme = figures.for_readme();
        assert!(readme.ends_with(" cores of a noisy machine.") && !readme.contains("journal"), "{readme}");
    }

    #[test]
    fn the_documentation_keeps_its_form_and_old_figures_keep_their_machine() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path(), PAGE, README);
        let mut report = compared();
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
        assert!(page.contains("the host took 9.0 %") && !readme.contains("the host took"));
        assert_eq!(page.matches("another processor").count(), 1);
        for trial in ["log", "core"] {
            let figures = marked(&page, &format!("{BEGIN_OF_TRIAL}{trial} -->")).unwrap();
            assert_eq!(figures.matches(OTHER_MACHINE).count(), 1, "{figures}");
        }
    }
}
