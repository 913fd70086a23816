//! The page for states that are hard to bring about. `tests/full/monitoring` has real nodes and a browser.

use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_node_api::protocol::{Lag, Member, NodeStatus};

use super::html::Frame;
use super::problems::{self, Severity};
use super::recent::{Histogram, Recent, Sample};
use super::survey::Survey;

const NOW: u64 = 1_800_000_000;

/// Three healthy voters, as node 1 sees them. Node 2 leads.
fn healthy() -> Survey {
    let member = Member { role: "voter".into(), address: "host:1".into(), name: String::new(), identity: 0 };
    let status = |id| NodeStatus {
        node: NodeId(id),
        role: if id == 2 { "leader" } else { "follower" }.into(),
        term: 4,
        leader: Some(NodeId(2)),
        members: [1, 2, 3].map(|id| (NodeId(id), member.clone())).into(),
        lags: [1, 3].into_iter().filter(|_| id == 2).map(|id| (NodeId(id), Lag::default())).collect(),
        ..NodeStatus::default()
    };
    Survey {
        own: status(1),
        others: [2, 3].map(|id| (NodeId(id), Ok(status(id)))).into(),
        advice: Default::default(),
        shards: None,
    }
}

fn node(survey: &mut Survey, id: u64) -> &mut NodeStatus {
    survey.others.get_mut(&NodeId(id)).unwrap().as_mut().unwrap()
}

fn page(survey: &Survey) -> String {
    Frame { cluster: &survey.own.cluster, id: NodeId(1), now: NOW, is_paused: false }.of_cluster(survey, &[])
}

/// Checks that there is exactly one problem, and returns its severity.
#[track_caller]
fn only_problem(survey: &Survey, words: &str) -> Severity {
    let found = problems::find(survey, NOW);
    assert!(matches!(&found[..], [it] if format!("{} {}", it.what, it.remedy).contains(words)), "{found:?}");
    found[0].severity
}

#[test]
fn counters_are_put_into_words_and_only_bad_ones_are_problems() {
    type Counters<'a> = &'a [(&'a str, u64)];
    let disk =
        |free: u64| [("disk.size_bytes", 1 << 30), ("disk.free_bytes", free << 20), ("disk.reserved_bytes", 100 << 20)];
    let cases: [(Counters<'_>, &str, Option<&str>); 23] = [
        (&[("store.size_bytes", 99), ("store.quota_bytes", 100), ("store.quota_used_bytes", 79)], "(79 % used)", None),
        (&[("store.quota_bytes", 100), ("store.quota_used_bytes", 85)], "85 % of its quota", Some("raise the quota")),
        (&[("backup.finished", NOW - 7200)], "<dt>Last backup</dt><dd>2 h ago", None),
        (&[("backup.finished", 0)], "<dt>Last backup</dt><dd>none from this node", None),
        (&[&disk(0)[..], &[("disk.scarce_inodes", 9)]].concat(), "only 9 inodes free</dd>", Some("delete other files")),
        (&[&disk(0)[..], &[("store.size_bytes", 9), ("history.on", 1)]].concat(), "100 % used", Some("other files")),
        (&[("authority.expires", NOW + 13 * 86_400)], "expires in 13 days", Some("The CA of")),
        (&[("disk.slow", 1)], "many times slower", Some("The disk of node 3")),
        (&[("app.version", 3), ("app.required_version", 2)], "version 3; its state requires 2", None),
        (&disk(200), r#"80 % used; 200 MiB of 1024 MiB free<div class="bar"><div style="width: 80%">"#, None),
        (&disk(199), "199 MiB of 1024 MiB free", Some("Node 3 is short of space")),
        (&[("certificate.expires", NOW + 15 * 86_400)], "expires in 15 days", None),
        (
            &[("certificate.expires", NOW + 13 * 86_400)],
            "expires in 13 days",
            Some("node 3 expires in 13 days. Have its CA"),
        ),
        (&[("certificate.expires", NOW - 7200)], "expired 2 h ago", Some("node 3 expired 2 h ago")),
        (&[("etcd.certificate.expires", NOW + 13 * 86_400)], "expires in 13 days", Some("etcd port of node 3")),
        (&[("scrub.bytes", 20 << 20)], "under way, 20 MiB read", None),
        (&[("scrub.finished", NOW - 600)], "finished 10 min ago", None),
        (&[("digest.index", 7), ("digest.uncompared_peers", 1)], "entry 7; not compared with 1 node", None),
        (&[("digest.index", 7), ("digest.differing_peers", 2)], "differs from 2 nodes", Some("Delete nothing")),
        (&[("digest.differing_peers", 1), ("digest.differs_from.1", 9)], "differs from node 1", Some("than node 1.")),
        (&[("repair.running", 1), ("repair.started", NOW - 9)], "begun 9 s ago", Some("is being rebuilt")),
        (&[("repair.finished", NOW - 9), ("repair.set_aside_bytes", 5)], "5 B set aside", Some("rebuilt 9 s ago")),
        (&[("repair.finished", NOW - 90_000), ("repair.count", 2)], "finished 25 h ago; 2 in all", None),
    ];
    for (counters, shown, problem) in cases {
        let mut survey = healthy();
        node(&mut survey, 3).metrics = counters.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
        let page = page(&survey);
        assert!(page.contains(shown), "{shown}: {page}");
        assert_eq!(page.contains("<h1>Healthy</h1>"), problem.is_none(), "{counters:?}");
        if let Some(words) = problem {
            only_problem(&survey, words);
        }
    }
}

#[test]
fn a_clock_that_differs_from_the_agreed_time_is_a_problem() {
    let with_clock = |millis: u64| {
        let mut survey = healthy();
        let counters = [("app.time_ns", 100_000), ("app.clock_ns", millis)];
        node(&mut survey, 3).metrics = counters.map(|(key, millis)| (key.to_owned(), millis * 1_000_000)).into();
        survey
    };
    assert!(problems::find(&with_clock(100_900), NOW).is_empty());
    only_problem(&with_clock(160_000), "The clock of node 3 is 60.0 s ahead of the agreed time");
    only_problem(&with_clock(98_500), "The clock of node 3 is 1.5 s behind the agreed time");
}

#[test]
fn the_leader_tells_a_node_that_is_down_from_one_that_is_out_of_reach() {
    let mut survey = healthy();
    survey.others.insert(NodeId(3), Err(String::new()));
    only_problem(&survey, "but the leader hears it");
    node(&mut survey, 2).lags.insert(NodeId(3), Lag { silent_ms: 5000, ..Lag::default() });
    only_problem(&survey, "Node 3 does not answer. If another voter fails, writes stop.");
}

#[test]
fn a_cluster_that_has_lost_the_third_vote_is_not_healthy() {
    let mut survey = healthy();
    survey.own.members.get_mut(&NodeId(3)).unwrap().role = "learner".into();
    only_problem(&survey, "only two voters");
    survey.own.members.get_mut(&NodeId(1)).unwrap().role = "learner".into();
    only_problem(&survey, "only one voter");
}

#[test]
fn only_a_node_with_data_is_told_of_recovery() {
    let mut survey = healthy();
    survey.own.leader = None;
    survey.others.values_mut().for_each(|answer| *answer = Err(String::new()));
    for (last_index, is_told) in [(0, false), (100, true)] {
        survey.own.last_index = last_index;
        assert_eq!(page(&survey).contains("Builder::survivor"), is_told);
    }
}

#[test]
fn trouble_of_the_leader_is_critical_and_that_of_a_follower_is_not() {
    for (id, severity) in [(2, Severity::Critical), (3, Severity::Warning)] {
        let mut survey = healthy();
        node(&mut survey, id).not_ready = "its disk hangs".into();
        assert_eq!(only_problem(&survey, "cannot serve clients. The reason: its disk hangs."), severity);
    }
    let mut survey = healthy();
    node(&mut survey, 2).lags.insert(NodeId(3), Lag { entries: 10_001, ..Lag::default() });
    assert_eq!(only_problem(&survey, "is behind by 10001 entries"), Severity::Warning);
}

#[test]
fn a_leader_that_has_stepped_down_is_none_and_two_in_a_term_are_separate_clusters() {
    let mut survey = healthy();
    let second = node(&mut survey, 3);
    (second.role, second.leader) = ("leader".into(), Some(NodeId(3)));
    assert_eq!(only_problem(&survey, "nodes 2 and 3 belong to separate clusters"), Severity::Critical);
    let mut survey = healthy();
    let former = node(&mut survey, 2);
    (former.role, former.leader) = ("follower".into(), None);
    assert_eq!(only_problem(&survey, "knows a leader"), Severity::Critical);
}

#[test]
fn what_nodes_say_stays_text_and_no_number_is_too_large() {
    let text = || "<img src=x>\"&\u{202e}`<img>`".to_owned();
    let mut survey = healthy();
    survey.own.cluster = text();
    survey.own.members.insert(NodeId(2), Member { role: text(), address: text(), name: text(), identity: 0 });
    survey.others.insert(NodeId(3), Err(text()));
    let leader = node(&mut survey, 2);
    (leader.role, leader.version, leader.not_ready) = (text(), text(), text());
    for key in ["disk.size_bytes", "disk.reserved_bytes", "certificate.expires", "scrub.finished", "repair.finished"] {
        leader.metrics.insert(key.into(), u64::MAX);
    }
    let starting = Frame { cluster: "c", id: NodeId(1), now: u64::MAX, is_paused: true }.without_status(&text());
    for (page, places) in [(page(&survey), 9), (starting, 1)] {
        assert!(!page.contains("<img") && !page.contains('\u{202e}'), "{page}");
        assert_eq!(page.matches(r"&lt;img src=x&gt;&quot;&amp;\xe2\x80\xae").count(), places, "{page}");
    }
}

#[test]
fn the_error_of_a_snapshot_is_not_shown() {
    let mut survey = healthy();
    node(&mut survey, 2).unsent_snapshots.insert(NodeId(1), "cannot encode the password".to_owned());
    assert_eq!(only_problem(&survey, "Node 1 does not keep up"), Severity::Warning);
    assert!(!page(&survey).contains("password"));
}

#[test]
fn links_over_tcp_are_named() {
    let mut survey = healthy();
    node(&mut survey, 2).metrics.insert("net.over_tcp.1".into(), 0);
    assert!(!page(&survey).contains("TCP"));
    node(&mut survey, 2).metrics.insert("net.over_tcp.3".into(), 1);
    assert!(page(&survey).contains("<dt>Over TCP</dt><dd>to node 3;"), "{}", page(&survey));
}

#[test]
fn charts_show_the_last_minutes_only() {
    let (mut recent, begin) = (Recent::default(), Instant::now());
    // Syncs of 1 ms, and slow ones of 3 s.
    let sample = |seconds, entries, (quick, slow): (u64, u64)| {
        let buckets = vec![(Duration::from_millis(1), quick), (Duration::from_secs(2), 0), (Duration::MAX, slow)];
        let syncs = Histogram { sum: Duration::from_millis(quick + 3000 * slow), buckets };
        let at = begin + Duration::from_secs(seconds);
        Sample { at, entries, network_bytes: 0, commits: Histogram::default(), syncs }
    };
    for (seconds, entries, syncs) in
        [(0, 0, (0, 0)), (100, 9000, (0, 50)), (250, 9300, (100, 50)), (400, 10_500, (200, 50))]
    {
        recent.add(sample(seconds, entries, syncs));
    }
    let [writes, commits, syncs, _] = recent.charts(begin + Duration::from_secs(400));
    assert_eq!((writes.mean.as_deref(), &*writes.top), (Some("5/s"), "8/s"));
    let bars: Vec<_> = writes.bars.iter().map(|bar| (bar.left, bar.right, bar.height)).collect();
    assert_eq!(bars, [(0.0, 0.5, 0.25), (0.5, 1.0, 1.0)]);
    assert_eq!((syncs.mean.as_deref(), &*syncs.note), (Some("1 ms"), "99 % within 1 ms"));
    assert!(commits.mean.is_none() && commits.bars.is_empty());

    recent.add(sample(401, 10_500, (200, 60)));
    assert_eq!(recent.charts(begin + Duration::from_secs(401))[2].note, "over 1 % above 2 s");
    recent.add(sample(402, 0, (0, 0)));
    assert!(recent.charts(begin + Duration::from_secs(402)).iter().all(|chart| chart.mean.is_none()));
}
