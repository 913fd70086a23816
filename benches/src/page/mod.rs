//! Writes the documentation page about performance. Its text is a template; its figures come from the files of the
//! latest runs, and from those that are kept beside it.

mod choice;
mod origin;
mod overview;
mod readme;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Deserialize;

use self::origin::Origin;
use crate::goal::Goal;
use crate::machine::Machine;
use crate::report::Report;
use crate::steal::Steal;
use crate::trials::Timeline;
use crate::{headline, plot, table, versus};

const TEMPLATE: &str = include_str!("template.md");
/// Name of the page in the folder of the documentation, and of the folders of its pictures and results.
const PAGE: &str = "performance.md";
const PLOTS: &str = "plots";
const MEASUREMENTS: &str = "measurements";

/// Makes the documentation page about performance from the latest results. Where those of the last page are more
/// complete, they are used again.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Folder with the JSON files
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    from: PathBuf,
    /// Folder of the documentation: performance.md, plots/ and measurements/ are written there
    #[arg(long, value_name = "DIR", default_value = "docs")]
    docs: PathBuf,
    /// A file with a place for the most important figures, between two comments
    #[arg(long, value_name = "FILE")]
    readme: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let (plots, kept) = (args.docs.join(PLOTS), args.docs.join(MEASUREMENTS));
    let mut files = choice::choose(&args.from, &kept)?;
    files.retain(|name, path| {
        let has_place = TEMPLATE.contains(&opening(name));
        if !has_place {
            eprintln!("warning: the page has no section {name:?}: {} is left out", crate::shorten(path).display());
        }
        has_place
    });
    let report = files.get(RUN).map(|path| Report::load(path)).transpose()?;
    let pgo = files.get(PGO_RUN).map(|path| Report::load(path)).transpose()?;
    let mut trials = BTreeMap::new();
    for (name, path) in files.iter().filter(|(name, _)| ![RUN, PGO_RUN].contains(&name.as_str())) {
        trials.insert(name.as_str(), Trial::load(path)?);
    }
    let of_report = report.iter().chain(&pgo).map(|run| Origin::new(&run.started, &run.commit, &run.machine));
    let head = of_report.chain(trials.values().map(Trial::origin)).next();
    let head = head.with_context(|| format!("{} has no results", args.from.display()))?;
    let profile = trials.get(PROFILE);
    for part in profile.iter().flat_map(|profile| profile.unexplained(TEMPLATE)) {
        eprintln!(
            "warning: {part} is among the largest parts of the profile, and the page does not say what was done about it"
        );
    }

    let of_run_goals = report.as_ref().map(|run| headline::goals(run, |clients| profile?.largest_parts(clients)));
    let of_run_goals = of_run_goals.unwrap_or_default();
    let of_trials = trials.iter().map(|(section, trial)| trial.in_overview(section));
    let of_pgo_goals = pgo.as_ref().map(|run| headline::goals(run, |_| None)).unwrap_or_default();
    let of_runs = [(RUN, &of_run_goals), (PGO_RUN, &of_pgo_goals)];
    let all_goals =
        of_trials.chain(of_runs.map(|(section, goals)| overview::Entry { section, goals, is_disturbed: false }));
    let mut sections = BTreeMap::from([(HEAD, Section::from([("origin", head.to_string())]))]);
    sections.entry(HEAD).or_default().extend(overview::overview(TEMPLATE, all_goals).map(|shown| ("overview", shown)));
    if let Some(report) = &report {
        sections.insert(RUN, of_run(report, &plots, &of_run_goals)?);
    }
    sections.extend(pgo.map(|run| (PGO_RUN, tables_of_run(&run, &of_pgo_goals))));
    for (&name, trial) in &trials {
        sections.insert(name, of_trial(name, trial, &head, &plots)?);
    }
    if let (Some(embedded), Some(profile)) = (sections.get_mut(EMBEDDED), profile) {
        embedded.insert("profile", profile_of_embedded(profile));
    }
    let (page, text) = (args.docs.join(PAGE), fill(TEMPLATE, &sections)?);
    fs::write(&page, &text).with_context(|| format!("cannot write {}", page.display()))?;
    for (name, path) in &files {
        println!("{name}: {}", crate::shorten(path).display());
        if !path.starts_with(&kept) {
            let pictures = trials.get(name.as_str()).map(|trial| trial.pictures.as_slice()).unwrap_or_default();
            copy_pictures(name, path, pictures, &plots)?;
            choice::keep(name, path, &kept).with_context(|| format!("cannot keep {}", path.display()))?;
        }
    }
    remove_unlinked(&plots, &text)?;
    let written = [&page, &plots, &kept].map(|path| crate::shorten(path).display().to_string());
    println!("written: {}", written.join(", "));
    if let (Some(readme), Some(report)) = (&args.readme, &report) {
        readme::update(readme, report, trials.get(FAILOVER))?;
        println!("written: the figures in {}", crate::shorten(readme).display());
    }
    Ok(())
}

/// Section for a run of scenarios.
const RUN: &str = "run";
/// Section for such a run of the profile-guided build.
const PGO_RUN: &str = crate::pgo::VARIANT;
/// Section for the flame graphs.
const PROFILE: &str = "flame";
/// Section for writes that are proposed inside the leader's process.
const EMBEDDED: &str = "embedded";
/// Section for failover: the leader is killed.
const FAILOVER: &str = "failover";
/// Section with what holds for all parts that do not say otherwise.
const HEAD: &str = "head";
/// Number of parts of a profile that are named as the reason for a missed target.
const PARTS: usize = 3;
/// Number of parts of each node's profile, the largest ones, that the page's text must mention.
const LARGEST: usize = 5;

/// Texts for the placeholders of a section, by name.
type Section = BTreeMap<&'static str, String>;

fn tables_of_run(report: &Report, goals: &[Goal]) -> Section {
    let mut section = Section::new();
    section.insert("about", table::about(report).trim().to_owned());
    let figures = format!("{}\n{}", table::figures(report), versus::render(report));
    section.insert("figures", kept_lines(figures.trim()));
    if !goals.is_empty() {
        section.insert("targets", goals.iter().map(|goal| format!("- {goal}")).collect::<Vec<_>>().join("\n"));
    }
    section
}

fn of_run(report: &Report, plots: &Path, goals: &[Goal]) -> Result<Section> {
    let mut section = tables_of_run(report, goals);
    section.extend(headline::processors(report).map(|processors| ("processors", processors)));
    let pictures = plot::of_report(report);
    plot::save(plots, RUN, &pictures)?;
    for (name, _) in pictures {
        section.insert(name, picture(&format!("{RUN}-{name}"), name));
    }
    Ok(section)
}

/// Text about the CPU time of writes inside the leader's process. They are not profiled themselves, but take the same
/// way as those of clients, once these are past the client's network.
fn profile_of_embedded(profile: &Trial) -> String {
    let parts = [1, 256].map(|clients| profile.largest_parts(clients));
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    format!("Where the time goes was looked at with clients over the network: {}.", parts.join("; "))
}

/// Ends the lines that are not part of a table with a line break: Markdown would join them.
fn kept_lines(text: &str) -> String {
    let kept =
        |line: &str| if line.is_empty() || line.starts_with('|') { line.to_owned() } else { format!("{line}  ") };
    text.lines().map(kept).collect::<Vec<_>>().join("\n")
}

fn of_trial(name: &str, trial: &Trial, head: &Origin, plots: &Path) -> Result<Section> {
    let mut section = Section::new();
    section.insert("figures", trial.render(head).trim().to_owned());
    let footer = format!("{}; commit {}", trial.machine, trial.commit);
    if let Some(drawn) = plot::of_trial(&trial.timelines, &trial.charts, &footer) {
        fs::create_dir_all(plots)?;
        fs::write(plots.join(format!("{name}.svg")), drawn)?;
        section.insert("plot", picture(name, name));
    }
    if !trial.pictures.is_empty() {
        let pictures: Vec<String> = trial.pictures.iter().map(|one| picture(&format!("{name}-{one}"), one)).collect();
        section.insert("pictures", pictures.join("\n\n"));
    }
    Ok(section)
}

/// Copies the pictures that a trial has drawn itself into `plots`.
fn copy_pictures(name: &str, file: &Path, pictures: &[String], plots: &Path) -> Result<()> {
    for one in pictures {
        let from = plot::beside(file, one);
        fs::create_dir_all(plots)?;
        fs::copy(&from, plots.join(format!("{name}-{one}.svg")))
            .with_context(|| format!("cannot copy {}", from.display()))?;
    }
    Ok(())
}

fn picture(file: &str, name: &str) -> String {
    format!("![{name}]{}", link(&format!("{file}.svg")))
}

fn link(file: &str) -> String {
    format!("({PLOTS}/{file})")
}

/// Removes pictures of earlier pages that this one does not show: they would never be updated.
fn remove_unlinked(plots: &Path, page: &str) -> Result<()> {
    for path in choice::files(plots, "svg")? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !page.contains(&link(&name)) {
            fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
            println!("removed: {}, which the page does not show", crate::shorten(&path).display());
        }
    }
    Ok(())
}

/// The fields of a trial's file that the page shows.
#[derive(Deserialize)]
struct Trial {
    #[serde(default)]
    started: String,
    commit: String,
    machine: Machine,
    /// Absent in older files, and in those of the benchmarks that run in one process.
    #[serde(default)]
    stolen_percent: Option<Steal>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
    header: Vec<String>,
    rows: Vec<Vec<String>>,
    #[serde(default)]
    timelines: Vec<Timeline>,
    #[serde(default)]
    charts: Vec<plot::Chart>,
    #[serde(default)]
    pictures: Vec<String>,
    #[serde(default)]
    targets: Vec<Goal>,
    #[serde(default)]
    notes: Vec<String>,
}

/// A row of a profile: the share of a node's CPU time that a part takes.
struct Part<'a> {
    clients: u32,
    node: &'a str,
    name: &'a str,
    share: &'a str,
}

impl Trial {
    fn load(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_str(&text).with_context(|| format!("{} is no trial", path.display()))
    }

    fn origin(&self) -> Origin {
        Origin::new(&self.started, &self.commit, &self.machine)
    }

    fn in_overview<'a>(&'a self, section: &'a str) -> overview::Entry<'a> {
        overview::Entry {
            section,
            goals: &self.targets,
            is_disturbed: self.stolen_percent.is_some_and(Steal::disturbs),
        }
    }

    /// The rows of a profile that are about parts: for each node and number of clients, the largest first.
    fn parts(&self) -> impl Iterator<Item = Part<'_>> {
        self.rows.iter().filter_map(|row| match row.as_slice() {
            // Names of the sum and of single functions have Markdown marks; those of parts have none.
            [clients, node, name, share, ..] if !name.starts_with(['*', '`']) => {
                Some(Part { clients: clients.parse().ok()?, node, name, share })
            }
            _ => None,
        })
    }

    /// Text with the parts that take most of the leader's CPU time with this many clients, or with the nearest number
    /// in the profile.
    fn largest_parts(&self, clients: u32) -> Option<String> {
        let of_leader = || self.parts().filter(|part| part.node == "leader");
        let distance = |other: u32| f64::from(clients.max(other)) / f64::from(clients.min(other).max(1));
        // Of two equally near numbers, take the larger one.
        let nearer = |one: &u32, other: &u32| distance(*one).total_cmp(&distance(*other)).then(other.cmp(one));
        let clients = of_leader().map(|part| part.clients).min_by(nearer)?;
        let parts = of_leader().filter(|part| part.clients == clients).take(PARTS);
        let parts: Vec<String> = parts.map(|Part { name, share, .. }| format!("{name} {share} %")).collect();
        let many = if clients == 1 { "client" } else { "clients" };
        Some(format!(
            "with {clients} {many} the leader's time goes mostly to {} (the profile is below)",
            parts.join(", ")
        ))
    }

    /// The parts among the largest of any node that are not in bold in `text`.
    fn unexplained<'a>(&'a self, text: &str) -> BTreeSet<&'a str> {
        let mut seen: BTreeMap<(u32, &str), usize> = BTreeMap::new();
        let is_large = |part: &Part<'a>| {
            let before = seen.entry((part.clients, part.node)).or_default();
            *before += 1;
            *before <= LARGEST
        };
        let names = self.parts().filter(is_large).map(|part| part.name);
        names.filter(|name| !text.contains(&format!("**{name}**"))).collect()
    }

    /// The table with its targets and notes, its settings, and what differs from the page's `head`.
    fn render(&self, head: &Origin) -> String {
        let mut text = String::new();
        if let Some(origin) = self.origin().unless(head) {
            let _ = writeln!(text, "{origin}\n");
        }
        if let Some(steal) = self.stolen_percent.filter(|steal| steal.disturbs()) {
            let _ = writeln!(text, "**Disturbed**: {steal}.\n");
        }
        let settings: Vec<String> = self.settings.iter().map(|(name, value)| format!("{name} {value}")).collect();
        if !settings.is_empty() {
            let _ = writeln!(text, "Settings: {}.\n", settings.join(", "));
        }
        let mut shown = table::table(&self.header.iter().map(String::as_str).collect::<Vec<_>>());
        shown.add_rows(&self.rows);
        let _ = writeln!(text, "{shown}\n");
        for target in &self.targets {
            let _ = writeln!(text, "- {target}");
        }
        for note in &self.notes {
            let _ = writeln!(text, "- {note}");
        }
        if let Some(steal) = self.stolen_percent.filter(|steal| !steal.disturbs()) {
            let _ = writeln!(text, "- {steal}");
        }
        text
    }
}

/// How a section begins in the template.
fn opening(name: &str) -> String {
    format!("{{{{#{name}}}}}\n")
}

/// Fills the template: `{{#name}}` to `{{/name}}` stays where there is such a section, `{{word}}` in it is replaced.
fn fill(template: &str, sections: &BTreeMap<&str, Section>) -> Result<String> {
    let mut page = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{#") {
        page += before;
        let (name, after) = after.split_once("}}\n").context("the name of a section does not end")?;
        let end = format!("{{{{/{name}}}}}\n");
        let (body, after) = after.split_once(&end).with_context(|| format!("the section {name} does not end"))?;
        if let Some(section) = sections.get(name) {
            page += &fill_section(body, section);
        }
        rest = after;
    }
    page += rest;
    Ok(page.trim_end().to_owned() + "\n")
}

/// Replaces the placeholders, each of which has a line of its own. One without a text is left out with its line.
fn fill_section(body: &str, section: &Section) -> String {
    let mut text = String::new();
    for line in body.lines() {
        match line.strip_prefix("{{").and_then(|line| line.strip_suffix("}}")) {
            Some(word) => {
                if let Some(value) = section.get(word) {
                    text += value;
                    text.push('\n');
                }
            }
            None => {
                text += line;
                text.push('\n');
            }
        }
    }
    // Where lines were left out, there must not be two empty lines in a row.
    while text.contains("\n\n\n") {
        text = text.replace("\n\n\n", "\n\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_measured_is_not_on_the_page() {
        let template = "a\n\n{{#x}}\nb\n\n{{plot}}\n\n{{figures}}\n\n{{/x}}\n{{#y}}\nc\n{{/y}}\nend\n";
        let section = Section::from([("figures", "1\n2".to_owned())]);
        assert_eq!(fill(template, &BTreeMap::from([("x", section)])).unwrap(), "a\n\nb\n\n1\n2\n\nend\n");
        assert_eq!(fill(template, &BTreeMap::new()).unwrap(), "a\n\nend\n");
        assert!(fill("{{#x}}\n", &BTreeMap::new()).is_err());
    }

    #[test]
    fn lines_that_are_no_table_stay_lines() {
        assert_eq!(kept_lines("a\n\n| b |\nc"), "a  \n\n| b |\nc  ");
    }

    #[test]
    fn the_template_is_whole() {
        let page = fill(TEMPLATE, &BTreeMap::new()).unwrap();
        assert!(page.starts_with("# Performance\n") && !page.contains("{{"), "{page}");
    }

    #[test]
    fn what_was_measured_with_another_engine_has_its_place() {
        for trial in ["amplification", "catchup", "restart"] {
            assert!(TEMPLATE.contains(&opening(&format!("{trial}-journal"))), "{trial}");
        }
    }

    #[test]
    fn a_profile_names_its_largest_parts() {
        let rows = [
            ["1", "leader", "**all**", "100.0"],
            ["1", "leader", "QUIC", "8.7"],
            ["1", "leader", "`f`", "7.0"],
            ["1", "follower", "tokio", "7.5"],
            ["256", "leader", "RocksDB", "4.3"],
        ];
        let machine = serde_json::to_value(Machine::default()).unwrap();
        let trial = serde_json::json!({"commit": "abc", "machine": machine, "header": [], "rows": rows});
        let trial: Trial = serde_json::from_value(trial).unwrap();
        let of_one = "with 1 client the leader's time goes mostly to QUIC 8.7 % (the profile is below)";
        assert_eq!([1, 8].map(|clients| trial.largest_parts(clients).unwrap()), [of_one, of_one]);
        for clients in [16, 64, 1024] {
            let parts = trial.largest_parts(clients).unwrap();
            assert!(parts.starts_with("with 256 clients") && parts.contains("RocksDB 4.3 %"), "{parts}");
        }
        assert_eq!(trial.unexplained("- **QUIC** and **tokio**"), ["RocksDB"].into());
    }

    #[test]
    fn the_page_has_a_word_for_what_a_profile_shows() {
        let parts = ["kernel: files and syncs", "kernel: network", "kernel: waiting and waking", "QUIC", "tokio"];
        let others = ["raft-core", "raft-node", "RocksDB", "encryption", "allocator"];
        for part in parts.iter().chain(&others) {
            assert!(TEMPLATE.contains(&format!("**{part}**")), "{part}");
        }
    }

    #[test]
    fn a_profile_guided_run_stands_beside_the_usual_one() {
        let (dir, docs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut report = crate::report::tests::report();
        report.save(dir.path()).unwrap();
        report.commit += crate::pgo::MARK;
        report.save(dir.path()).unwrap();
        run(&Args { from: dir.path().to_owned(), docs: docs.path().to_owned(), readme: None }).unwrap();
        let page = fs::read_to_string(docs.path().join(PAGE)).unwrap();
        let (usual, guided) = page.split_once("## The profile-guided build").unwrap();
        assert!(usual.contains("; commit abc\n") && guided.contains("; commit abc+pgo\n"), "{page}");
    }

    #[test]
    fn a_page_is_made_of_files_and_pictures() {
        let (dir, docs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        crate::report::tests::report().save(dir.path()).unwrap();
        let machine = serde_json::to_value(Machine::default()).unwrap();
        let timeline = serde_json::json!({"title": "t", "begin": 0, "step": 1, "mean": [1, 2], "median": [2, 1]});
        let target = serde_json::json!({"what": "p50", "unit": "ms", "found": 5, "limit": 4, "at_least": false});
        let trial = serde_json::json!({"commit": "def", "machine": machine, "header": ["timeouts"], "rows": [["lan"]],
            "timelines": [timeline], "targets": [target], "stolen_percent": 31.0});
        fs::write(dir.path().join("20260101T000000Z-failover.json"), trial.to_string()).unwrap();
        let args = |from: &Path| Args { from: from.to_owned(), docs: docs.path().to_owned(), readme: None };
        let page = || fs::read_to_string(docs.path().join(PAGE)).unwrap();
        let old = docs.path().join("plots/restart.svg");
        fs::create_dir(docs.path().join(PLOTS)).unwrap();
        fs::write(&old, "of a run with more points").unwrap();
        run(&args(dir.path())).unwrap();
        assert!(!old.exists(), "nothing shows it any more");
        for part in [
            "| lan",
            "- MISSED: p50: 5 ms, should be at most 4 ms: not explained",
            "(plots/failover.svg)",
            "\n**Disturbed**: the host took 31.0 % of",
            "fsync on 2 of 3",
            "with commit abc on 0 cores",
            "\n**Measured on an unknown day with commit def.**\n",
        ] {
            assert!(page().contains(part), "{part} is missing in {}", page());
        }
        assert!(!page().contains("Leadership is handed over"), "{}", page());
        assert!(docs.path().join("plots/failover.svg").exists());
        let (first, elsewhere) = (page(), tempfile::tempdir().unwrap());
        run(&args(elsewhere.path())).unwrap();
        assert_eq!(page(), first, "the results of the last page are kept beside it");
        fs::remove_dir_all(docs.path().join(MEASUREMENTS)).unwrap();
        assert!(run(&args(elsewhere.path())).is_err());
    }
}
