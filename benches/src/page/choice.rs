//! Chooses the result file of each kind for the documentation page. A short run does not replace a longer one, nor a
//! run without a peer a comparison with one. The chosen files are kept beside the page.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result};
use serde_json::Value;

use super::{PGO_RUN, RUN};
use crate::headline::{NODES, VALUE_SIZE};
use crate::report::ETCD;

/// Least size of a complete run: `SCENARIOS` scenarios with this many repetitions each.
const REPETITIONS: usize = 5;
const SCENARIOS: usize = 4;
/// The limited link of the catch-up trials on the page.
const LINK: &str = "200 Mbit/s";
/// The configured limit of those that have one, in MB/s.
const LIMIT: &str = "12.6";
/// Bytes of a value in their state: the default, or small ones.
const STATE_VALUES: [&str; 2] = ["4096", "256"];
/// Writes a second in the catch-up trials on the page: the default, or none.
const CATCHUP_RATES: [&str; 2] = ["500", "0"];
/// Name in [`WHOLE`] for the number of rows in the table, which is no setting.
const ROWS: &str = "rows";
/// Least size of a complete trial: prefix of the trial's name, name of a setting, and least value. All numbers in the
/// setting are multiplied (`5 of 2 s` is 10). The first matching prefix counts; a trial without one is always complete.
const WHOLE: [(&str, &str, f64); 24] = [
    ("absence", "missed GiB", 1.0),
    ("amplification", "minutes", 60.0),
    ("catchup", "state GiB", 1.0),
    ("client", ROWS, 23.0),
    ("core", ROWS, 3.0),
    ("embedded", "seconds", 15.0),
    ("failover-pause", "times", 20.0),
    ("failover", "times", 100.0),
    ("flame", "seconds", 10.0),
    ("fleet", "repetitions", 5.0),
    ("groups", "seconds", 4.0),
    ("growth", "GiB", 3.0),
    ("keys", "repetitions", 30.0),
    ("library", "repetitions", 10.0),
    ("log", "turns", 2000.0),
    ("nodes", "repetitions", 3.0),
    ("payload", "repetitions", 3.0),
    ("reads-etcd", ROWS, 20.0),
    ("reads", ROWS, 28.0),
    ("restart", "longest log", 1e7),
    ("saturation", "minutes", 10.0),
    ("space", "appended GiB", 1.0),
    ("stall", "times", 5.0),
    ("transfer", "times", 100.0),
];

/// Suitability of a file for the page, by the first field that differs. Of equals, the newest file is chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A trial that was skipped has none.
    has_figures: bool,
    has_peer: bool,
    /// Size as a share of a complete run or trial, in thousandths. It is at most 1000: a longer one is no better.
    part: u32,
    /// No cluster was left out of a scenario that it could not carry.
    has_all: bool,
    /// A trial with a single point has none.
    has_plot: bool,
}

/// A file with results.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    rank: Rank,
    /// Start time. Such times sort like text.
    started: String,
    /// Whether it is a new result and not a kept one. Of two copies the new one is chosen, which has its pictures
    /// beside it.
    is_fresh: bool,
    path: PathBuf,
}

/// The best file of every kind, from `fresh`, where the benchmarks leave files called `<when>.json` or `<when>-<trial>.json`, and from `kept`.
pub(super) fn choose(fresh: &Path, kept: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let mut all: BTreeMap<String, Vec<Candidate>> = BTreeMap::new();
    for (dir, is_fresh) in [(fresh, true), (kept, false)] {
        for path in files(dir, "json").with_context(|| format!("cannot read {}", dir.display()))? {
            let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
            let kind = match stem.split_once('-') {
                _ if !is_fresh => stem,
                _ if !stem.starts_with(|c: char| c.is_ascii_digit()) => continue,
                Some((_, trial)) => trial,
                None => RUN,
            };
            // An unreadable file ranks last. If it is the only one, loading it later reports the error.
            let file: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap_or_default()).unwrap_or_default();
            let started = file["started"].as_str().unwrap_or(stem).to_owned();
            let (kind, rank) = (kind.to_owned(), rank(kind, &file));
            all.entry(kind).or_default().push(Candidate { rank, started, is_fresh, path });
        }
    }
    let best = |(kind, candidates): (String, Vec<Candidate>)| {
        let newest = candidates.iter().max_by_key(|one| (&one.started, one.is_fresh)).map(|one| one.path.clone());
        let best = candidates.into_iter().max()?.path;
        if let Some(newest) = newest.filter(|newest| *newest != best) {
            eprintln!("{kind}: {} is newer, but not as complete", crate::shorten(&newest).display());
        }
        Some((kind, best))
    };
    Ok(all.into_iter().filter_map(best).collect())
}

/// Files in `dir` with this extension; none if there is no such folder.
pub(super) fn files(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    Ok(paths.into_iter().filter(|path| path.extension().is_some_and(|found| found == extension)).collect())
}

/// Puts a file into `kept`, as `<kind>.json` and without spaces.
pub(super) fn keep(kind: &str, path: &Path, kept: &Path) -> Result<()> {
    let file: Value = serde_json::from_str(&fs::read_to_string(path)?)?;
    fs::create_dir_all(kept)?;
    fs::write(kept.join(format!("{kind}.json")), format!("{file}\n"))?;
    Ok(())
}

fn rank(kind: &str, file: &Value) -> Rank {
    if kind == RUN || kind == PGO_RUN {
        return rank_of_run(file);
    }
    let has_figures = file["rows"].as_array().is_none_or(|rows| !rows.is_empty());
    let has_plot = file["charts"].as_array().is_some_and(|charts| !charts.is_empty());
    Rank { has_figures, has_peer: false, part: thousandths(part(kind, file)), has_all: true, has_plot }
}

fn rank_of_run(file: &Value) -> Rank {
    let length = |value: &Value| value.as_array().map_or(0, Vec::len);
    let settings = &file["settings"];
    // Repetitions are counted, since an interrupted run has fewer than its settings say.
    let with_rounds = |scenarios: &Value, least: usize| {
        scenarios.as_array().into_iter().flatten().filter(|one| length(&one["repetitions"]) >= least).count()
    };
    let is_peer = |other: &Value| other["name"] == ETCD && with_rounds(&other["scenarios"], 1) > 0;
    let is_whole = file["nodes"] == NODES
        && settings["value_size"] == VALUE_SIZE
        && with_rounds(&file["scenarios"], REPETITIONS) >= SCENARIOS;
    Rank {
        has_figures: true,
        has_peer: file["others"].as_array().into_iter().flatten().any(is_peer),
        part: thousandths(f64::from(is_whole)),
        has_all: length(&file["dropped"]) == 0,
        has_plot: true,
    }
}

/// Size of a trial as a share of a complete one. 0 if it was made with another number of nodes, another size of values,
/// another link, limit or load than the page's text says.
fn part(kind: &str, file: &Value) -> f64 {
    let setting = |name: &str| file["settings"][name].as_str();
    let is_usual = |name: &str, usual: usize| setting(name).is_none_or(|value| value == usual.to_string());
    let load = setting("writes a second").or_else(|| setting("reads a second"));
    if !is_usual("nodes", NODES)
        || !is_usual("value bytes", VALUE_SIZE)
        || setting("link").is_some_and(|link| link != LINK)
        || setting("configured limit, MB/s").is_some_and(|limit| limit != LIMIT)
        || setting("bytes of a value in the state").is_some_and(|bytes| !STATE_VALUES.contains(&bytes))
        || kind.starts_with("catchup") && load.is_some_and(|rate| !CATCHUP_RATES.contains(&rate))
    {
        return 0.0;
    }
    let known = WHOLE.iter().find(|(begin, ..)| kind.starts_with(begin));
    known.map_or(1.0, |&(_, name, least)| match name {
        ROWS => file["rows"].as_array().map_or(0, Vec::len) as f64 / least,
        _ => setting(name).map_or(0.0, product) / least,
    })
}

fn thousandths(share: f64) -> u32 {
    (share.min(1.0) * 1000.0) as u32
}

/// Product of all numbers in a text, without a warm-up (`after 0.5 s`); 0 if there are none.
fn product(text: &str) -> f64 {
    let text = text.split_once(" after ").map_or(text, |(measured, _)| measured);
    let numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.').filter_map(|word| word.parse::<f64>().ok());
    numbers.reduce(|one, other| one * other).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn chosen(files: &[(&str, Value)]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, json)| fs::write(dir.path().join(name), json.to_string()).unwrap());
        let name = |path: PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
        choose(dir.path(), &dir.path().join("absent")).unwrap().into_values().map(name).collect()
    }

    #[test]
    fn the_latest_file_of_each_kind_counts() {
        let files = ["1T.json", "2T.json", "1T-failover.json", "x.json", "3T-scaling.svg", "4T.json.tmp"];
        assert_eq!(chosen(&files.map(|name| (name, json!({})))), ["1T-failover.json", "2T.json"]);
    }

    #[test]
    fn what_was_kept_stands_in_for_what_is_missing_or_not_as_complete() {
        let dir = tempfile::tempdir().unwrap();
        let (fresh, kept) = (dir.path().join("fresh"), dir.path().join("kept"));
        assert!(choose(&fresh, &kept).unwrap().is_empty());
        fs::create_dir(&fresh).unwrap();
        let add = |name: &str, started: u32, times: u32| {
            let path = fresh.join(format!("{started}-{name}.json"));
            let file = json!({"started": started.to_string(), "settings": {"times": times.to_string()}});
            fs::write(&path, file.to_string()).unwrap();
            path
        };
        let (transfer, failover) = (add("transfer", 1, 100), add("failover", 1, 100));
        for (kind, path) in [("transfer", &transfer), ("failover", &failover)] {
            keep(kind, path, &kept).unwrap();
            assert_eq!(choose(&fresh, &kept).unwrap()[kind], *path, "of two copies the one with its pictures");
            fs::remove_file(path).unwrap();
        }
        add("transfer", 2, 5);
        let newer = add("failover", 2, 100);
        let expected = [("failover".to_owned(), newer), ("transfer".to_owned(), kept.join("transfer.json"))];
        assert_eq!(choose(&fresh, &kept).unwrap(), expected.into());
    }

    #[test]
    fn a_comparison_stays_when_this_build_is_measured_alone() {
        let run = |nodes: usize, repetitions: usize, other: &str| {
            let scenarios = vec![json!({"repetitions": vec![0; repetitions]}); 4];
            let others = [json!({"name": other, "scenarios": scenarios})];
            json!({"nodes": nodes, "settings": {"value_size": VALUE_SIZE}, "scenarios": scenarios, "others": others})
        };
        let (beside_etcd, quick) = (run(3, 5, "etcd"), run(3, 3, "etcd"));
        let files = [("1T.json", beside_etcd), ("2T.json", run(3, 5, "journal")), ("3T.json", quick)];
        assert_eq!(chosen(&files), ["1T.json"]);
        assert_eq!(chosen(&files[1..]), ["3T.json"], "any comparison is better than none");
        let files = [("1T.json", run(3, 5, "old")), ("2T.json", run(5, 5, "old")), ("3T.json", run(3, 3, "old"))];
        assert_eq!(chosen(&files), ["1T.json"], "neither five nodes nor a quick run replace it");
        assert_eq!(chosen(&files[1..]), ["3T.json"]);
    }

    #[test]
    fn a_single_long_log_does_not_replace_the_curve() {
        let with = |charts: Value| json!({"settings": {"longest log": "10000000"}, "charts": charts});
        let files = [("1T-restart.json", with(json!([{}]))), ("2T-restart.json", with(json!([])))];
        assert_eq!(chosen(&files), ["1T-restart.json"]);
    }

    #[test]
    fn catching_up_over_another_link_does_not_replace_the_one_that_the_page_describes() {
        let over = |link: &str| json!({"settings": {"state GiB": "1", "link": link}});
        let files = [("1T-catchup-link.json", over("200 Mbit/s")), ("2T-catchup-link.json", over("100 Mbit/s"))];
        assert_eq!(chosen(&files), ["1T-catchup-link.json"]);
        let at = |limit: &str| json!({"settings": {"state GiB": "1", "configured limit, MB/s": limit}});
        let files = [("1T-catchup-link-limited.json", at("12.6")), ("2T-catchup-link-limited.json", at("5"))];
        assert_eq!(chosen(&files), ["1T-catchup-link-limited.json"]);
        let of = |bytes: &str| json!({"settings": {"state GiB": "1", "bytes of a value in the state": bytes}});
        let files = [("1T-catchup-values.json", of("256")), ("2T-catchup-values.json", of("1000"))];
        assert_eq!(chosen(&files), ["1T-catchup-values.json"]);
        let beside = |rate: &str| json!({"settings": {"state GiB": "1", "writes a second": rate}});
        let files = [("1T-catchup.json", beside("500")), ("2T-catchup.json", beside("2000"))];
        assert_eq!(chosen(&files), ["1T-catchup.json"]);
    }

    #[test]
    fn a_trial_that_was_skipped_replaces_nothing() {
        let stall = |times: &str, rows: usize| json!({"settings": {"times": times}, "rows": vec![["x"]; rows]});
        let files = [("1T-stall.json", stall("2", 3)), ("2T-stall.json", stall("5", 0))];
        assert_eq!(chosen(&files), ["1T-stall.json"], "not even a short one");
        assert_eq!(chosen(&files[1..]), ["2T-stall.json"]);
    }

    #[test]
    fn a_warm_up_does_not_count_as_measured_time() {
        let library = |text: &str| part("library", &json!({"settings": {"repetitions": text}}));
        assert!(library("21 of 0.6 s after 0.2 s") >= 1.0 && library("5 of 1 s after 9 s") < 1.0);
    }

    #[test]
    fn a_short_trial_does_not_replace_a_whole_one() {
        let trial = |name: &str, value: &str| json!({"settings": {name: value}});
        let times = |times| trial("times", times);
        let files = [("1T-failover.json", times("100")), ("2T-failover.json", times("20"))];
        assert_eq!(chosen(&files), ["1T-failover.json"]);
        let files = [("1T-failover-pause.json", times("100")), ("2T-failover-pause.json", times("20"))];
        assert_eq!(chosen(&files), ["2T-failover-pause.json"]);
        let minutes = |minutes| trial("minutes", minutes);
        let files = [("1T-amplification-journal.json", minutes("10")), ("2T-amplification-journal.json", minutes("3"))];
        assert_eq!(chosen(&files), ["1T-amplification-journal.json"]);
        let files =
            [("1T-amplification-journal.json", minutes("60")), ("2T-amplification-journal.json", minutes("10"))];
        assert_eq!(chosen(&files), ["1T-amplification-journal.json"], "though `bench all` makes no longer one");
        let files = [("1T-saturation.json", minutes("20")), ("2T-saturation.json", minutes("10"))];
        assert_eq!(chosen(&files), ["2T-saturation.json"], "longer than whole is no better");
        let log = |entries| trial("longest log", entries);
        for kind in ["restart", "restart-journal"] {
            let names = [1, 2].map(|number| format!("{number}T-{kind}.json"));
            let files = [(names[0].as_str(), log("10000000")), (names[1].as_str(), log("1000000"))];
            assert_eq!(chosen(&files), [names[0].as_str()]);
        }
        let sweep = |text| trial("repetitions", text);
        let files =
            [("1T-payload.json", sweep("median of 2 x 1.5 s")), ("2T-payload.json", sweep("median of 2 x 0.5 s"))];
        assert_eq!(chosen(&files), ["1T-payload.json"]);
        let five = json!({"settings": {"times": "100", "nodes": "5"}});
        assert_eq!(chosen(&[("1T-transfer.json", times("100")), ("2T-transfer.json", five)]), ["1T-transfer.json"]);
    }
}
