//! Throttled catch-up: how fast a follower that lacks many entries gets them.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use raft_core::{
    AppendEntries, Config, Envelope, Heartbeat, Input, LogId, LogIndex, MembershipChange, Message, NodeId,
};

use crate::server::{Server, ack, append, appends, beat_reply, config, id, to, vote};

/// A leader of three that has committed forty entries with server 2. Server 3 was sent the first of them, and
/// acknowledges it only now. Also returns what the leader sends because of that.
fn with_a_follower_that_lags(max_cached_bytes: usize) -> (Server, Vec<Envelope>) {
    // At this rate, one entry takes about 20 ms.
    lagging(&Config { catch_up_bytes_per_second: 50_000, max_cached_bytes, max_append_bytes: 1, ..config() })
}

fn lagging(config: &Config) -> (Server, Vec<Envelope>) {
    let (mut leader, asked) = Server::leading_with(Config { max_inflight_appends: 1, ..config.clone() }, 3);
    (2..=3).for_each(|from| drop(leader.receive(from, 1, ack(&appends(&asked, from)[0]))));
    let mut first = None;
    for _ in 0..40 {
        let (_, mut sent) = leader.propose(&[&"x".repeat(1000)]);
        first = first.or_else(|| appends(&sent, 3).pop());
        while let Some(append) = appends(&sent, 2).pop() {
            sent = leader.receive(2, 1, ack(&append));
        }
    }
    assert_eq!(leader.commit(), 40);
    // The leader notices that commits do not need server 3.
    pass(&mut leader, 200, &[2]);
    let sent = leader.receive(3, 1, ack(&first.expect("it was sent something")));
    (leader, sent)
}

/// The last index of each append with entries that went to server 3.
fn got(sent: &[Envelope]) -> Vec<u64> {
    appends(sent, 3).iter().filter_map(|append| append.entries.last_index()).map(|index| index.0).collect()
}

/// Server 3 acknowledges the last append in `sent`. Returns what the leader sends because of that.
fn next(leader: &mut Server, sent: &[Envelope]) -> Vec<Envelope> {
    let append = appends(sent, 3).pop().expect("it was sent something");
    leader.receive(3, 1, ack(&append))
}

/// Lets a heartbeat interval pass. The servers in `answer` reply to the heartbeat.
fn beat(leader: &mut Server, answer: &[u64]) {
    let beats = pass(leader, 100, answer);
    let is_asked = |&from: &u64| to(&beats, from).iter().any(|body| matches!(body, Message::Heartbeat(_)));
    assert!(answer.iter().all(is_asked), "a heartbeat");
}

/// Lets `millis` pass. Then the servers in `answer` reply to the last heartbeat. Returns what the leader sent before
/// the replies.
fn pass(leader: &mut Server, millis: u64, answer: &[u64]) -> Vec<Envelope> {
    let beats = leader.pass(millis);
    for &from in answer {
        let round = to(&beats, from).iter().rev().find_map(|body| match body {
            Message::Heartbeat(beat) => beat.round,
            _ => None,
        });
        if let Some(round) = round {
            let reply = beat_reply(from - 1, round, leader.progress(from).0);
            leader.receive(from, 1, Message::HeartbeatReply(reply));
        }
    }
    beats
}

#[test]
fn a_follower_that_lacks_much_gets_it_little_by_little() {
    let (mut leader, sent) = with_a_follower_that_lags(60_000);
    assert_eq!(got(&sent), [2]);
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
    // The append is sent as well if another input comes just when it is due.
    leader.quick_disk = false;
    leader.propose(&["y"]);
    leader.now = leader.now + Duration::from_millis(50);
    let written = leader.writes.last().expect("something was proposed").seq;
    leader.raft.step(leader.now, Input::Persisted(written));
    assert!(leader.raft.deadline() <= leader.now);
    let sent = leader.settle();
    assert_eq!(got(&sent), [3]);
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
    assert_eq!(got(&leader.pass(50)), [4], "after a while, and without any other reason");
    // A follower that lacks little, compared with `max_cached_bytes`, is not throttled.
    let (mut leader, sent) = with_a_follower_that_lags(1 << 20);
    assert_eq!(got(&next(&mut leader, &sent)), [3]);
}

/// A throttled follower gets the rest at a limited rate, too. At once, it would still fill a slow link for a while.
#[test]
fn who_had_to_wait_gets_the_rest_little_by_little_too() {
    // The last entry is less than a hundredth of that.
    let (mut leader, mut sent) = with_a_follower_that_lags(140_000);
    for index in 3..=40 {
        assert_eq!(got(&next(&mut leader, &sent)), [0; 0], "{index}");
        let mut moments = (0..50).map(|_| pass(&mut leader, 1, &[2, 3]));
        sent = moments.find(|sent| !got(sent).is_empty()).expect("it gets more after a while");
        assert_eq!(got(&sent), [index]);
    }
}

/// A throttled follower gets small appends: all other traffic on its link has to wait behind each of them.
#[test]
fn a_follower_that_has_to_wait_gets_small_appends() {
    let config = Config { max_cached_bytes: 60_000, max_append_bytes: 10_000, ..config() };
    let (mut leader, sent) = lagging(&Config { catch_up_bytes_per_second: 500_000, ..config.clone() });
    assert_eq!(got(&sent), [2], "2000 bytes from the first one on, and one entry has more than half of that");
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
    assert_eq!(got(&leader.pass(50)), [3]);
    // One that lacks too little to be throttled gets large ones.
    let (_, sent) = lagging(&Config { catch_up_bytes_per_second: 500_000, max_cached_bytes: 1 << 20, ..config });
    assert_eq!(got(&sent), [10]);
}

/// If an append is late because of a timer, the wait after it is shorter.
///
/// Otherwise the follower would get less than the configured rate, especially with small appends.
#[test]
fn what_a_late_timer_kept_from_a_follower_is_made_up_for() {
    let waits_for = |late: u64| {
        let (mut leader, sent) = with_a_follower_that_lags(60_000);
        next(&mut leader, &sent);
        let due = leader.raft.deadline();
        leader.now = due + Duration::from_millis(late);
        leader.raft.step(leader.now, Input::Wake);
        assert_eq!(got(&leader.settle()), [3]);
        leader.raft.deadline().since(due)
    };
    assert_eq!(waits_for(0), waits_for(5), "the next one comes no later");
}

/// An append that is later than the whole wait before it makes up for several others.
///
/// With small appends, the wait is often shorter than a timer is late. If the delay counted for one append only, the
/// follower would get less than the configured rate.
#[test]
fn a_timer_that_is_very_late_is_made_up_for_by_several_appends() {
    // At this rate, one entry takes about 1 ms.
    let config = Config { catch_up_bytes_per_second: 1_000_000, max_cached_bytes: 60_000, ..config() };
    let (mut leader, sent) = lagging(&Config { max_append_bytes: 1, ..config });
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
    leader.now = leader.raft.deadline() + Duration::from_millis(5);
    let (mut sent, mut all) = (leader.step(Input::Wake), Vec::new());
    while !got(&sent).is_empty() {
        all.extend(got(&sent));
        sent = next(&mut leader, &sent);
    }
    assert_eq!(all, [3, 4, 5, 6, 7]);
}

#[test]
fn an_append_that_is_due_does_not_wait_for_a_commit() {
    let (mut leader, sent) = with_a_follower_that_lags(60_000);
    next(&mut leader, &sent);
    leader.now = leader.raft.deadline();
    assert_eq!(got(&leader.propose(&["y"]).1), [3]);
}

#[test]
fn a_follower_gets_all_at_once_for_as_long_as_the_throttle_is_suspended() {
    let (mut leader, sent) = with_a_follower_that_lags(60_000);
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
    leader.raft.suspend_throttle(true);
    assert!(leader.raft.has_output());
    let mut sent = leader.settle();
    assert_eq!(got(&sent), [3], "the present wait ends, too");
    for index in 4..=10 {
        sent = next(&mut leader, &sent);
        assert_eq!(got(&sent), [index]);
    }
    leader.raft.suspend_throttle(false);
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
    assert_eq!(got(&leader.pass(50)), [11]);
}

/// What a new learner of this leader would lack: bytes, and whether all of them are in memory.
fn a_learner_lacks(leader: &Server) -> (usize, bool) {
    let (mut raft, id) = (leader.raft.clone(), NodeId(4));
    let change = MembershipChange { learners: vec![id], info: vec![(id, "x".into())], ..Default::default() };
    raft.change_membership(leader.now, &change).expect("it leads");
    drop(raft.take_output());
    let learner = raft.status().followers.into_iter().find(|follower| follower.id == id).expect("it was added");
    (learner.missing_bytes, learner.missing_is_exact)
}

/// Their size is still known well enough. Otherwise a follower that lacks gigabytes in a few entries would not be throttled.
#[test]
fn entries_leave_memory_when_the_last_follower_has_them() {
    let (mut leader, mut sent) = with_a_follower_that_lags(1 << 18);
    let (bytes, in_memory) = a_learner_lacks(&leader);
    assert!(in_memory, "server 3 has next to nothing");
    while !got(&sent).is_empty() {
        sent = next(&mut leader, &sent);
    }
    beat(&mut leader, &[2, 3]);
    let (guess, in_memory) = a_learner_lacks(&leader);
    assert!(!in_memory && guess.abs_diff(bytes) < bytes / 10, "{guess} of {bytes}");
}

#[test]
fn even_a_short_log_leaves_memory_if_no_spare_entries_are_kept() {
    let in_memory = [true, false].map(|keep_spare_entries| {
        let (mut leader, mut sent) = lagging(&Config { keep_spare_entries, max_cached_bytes: 32 << 20, ..config() });
        while let Some(append) = appends(&sent, 3).pop() {
            sent = leader.receive(3, 1, ack(&append));
        }
        beat(&mut leader, &[2, 3]);
        a_learner_lacks(&leader).1
    });
    assert_eq!(in_memory, [true, false]);
}

#[test]
fn a_follower_keeps_in_memory_what_it_would_have_to_send_as_the_next_leader() {
    let has_all = |needed_after| {
        let mut server = Server::with(Config { max_cached_bytes: 10_000, ..config() }, 3);
        server.receive(2, 1, append(1, LogId::ZERO, &[1; 6], 6));
        let beat = Heartbeat { epoch: 1, commit: LogIndex(6), round: None, needed_after: LogIndex(needed_after) };
        server.receive(2, 1, Message::Heartbeat(beat));
        server.stand();
        server.receive(2, 2, vote(2, true));
        server.raft.status().followers[0].missing_is_exact
    };
    assert_eq!([0, 6].map(has_all), [true, false]);
}

#[test]
fn a_follower_that_has_caught_up_meanwhile_does_not_sit_out_its_wait() {
    // It is to wait for ten seconds after an entry.
    let (mut leader, mut sent) =
        lagging(&Config { catch_up_bytes_per_second: 100, max_cached_bytes: 60_000, max_append_bytes: 1, ..config() });
    (0..5).for_each(|_| beat(&mut leader, &[3]));
    (3..=41).for_each(|_| sent = next(&mut leader, &sent));
    // Now it is itself the majority that has all.
    beat(&mut leader, &[3]);
    assert_eq!(got(&leader.propose(&["y"]).1), [41]);
}

#[test]
fn a_follower_that_others_wait_for_gets_all_at_once() {
    let (mut leader, mut sent) = with_a_follower_that_lags(60_000);
    // Server 2 no longer answers, so commits need server 3.
    (0..5).for_each(|_| beat(&mut leader, &[3]));
    for index in 3..=40 {
        sent = next(&mut leader, &sent);
        assert_eq!(got(&sent), [index]);
    }
}

/// A majority answers heartbeats and has all that is committed. But server 2 does not acknowledge the new entry, so
/// nothing more is committed without server 3.
#[test]
fn a_follower_gets_all_at_once_when_a_disk_hangs_elsewhere() {
    let (mut leader, mut sent) = with_a_follower_that_lags(60_000);
    leader.propose(&["y"]);
    (0..5).for_each(|_| beat(&mut leader, &[2, 3]));
    for index in 3..=40 {
        sent = next(&mut leader, &sent);
        assert_eq!(got(&sent), [index]);
    }
}

/// Disks stall for a quarter of a second now and then, and a full link delays every commit. If that ended the throttle,
/// the link would fill, and stay full until the follower has all.
#[test]
fn a_follower_is_still_throttled_while_commits_are_slow() {
    let (mut leader, mut sent) = far_ahead(Config { max_cached_bytes: 12 << 20, ..in_small_steps() }, 200);
    let (mut slow, mut bytes) = (Vec::new(), 0);
    for milli in 0..3000 {
        let arrived = appends(&sent, 3);
        bytes += arrived.iter().map(|append| append.entries.byte_len()).sum::<usize>();
        sent = arrived.iter().flat_map(|append| leader.receive(3, 1, ack(append))).collect();
        sent.extend(pass(&mut leader, 1, &[2]));
        match milli % 300 {
            0 => sent.extend(leader.propose(&["y"]).1),
            250 => sent.extend(slow.drain(..).flat_map(|append| leader.receive(2, 1, ack(&append)))),
            _ => {}
        }
        slow.extend(appends(&sent, 2));
    }
    assert_eq!(leader.commit(), 200 * 60 + 10);
    assert!((1_300_000..1_600_000).contains(&bytes), "{bytes}");
}

/// A follower catches up over a link that carries `capacity` bytes a second, while its leader may send it 500 000,
/// with `window` bytes in flight. Returns, for the last five of ten seconds, the bytes a second that it got, and the
/// longest wait on the link.
fn over_a_link(capacity: u64, window: usize) -> (u64, Duration) {
    let config = Config { catch_up_bytes_per_second: 500_000, max_cached_bytes: 12 << 20, ..config() };
    let (mut leader, sent) = far_ahead(Config { max_inflight_bytes: window, ..config }, 200);
    carry(&mut leader, sent, capacity, 5000..10_000)
}

/// Carries appends to server 3 at `capacity` bytes a second, beginning with those in `sent`, until the end of `millis`.
/// Returns the bytes a second that were sent within `millis`, and the longest wait on the link.
fn carry(leader: &mut Server, mut sent: Vec<Envelope>, capacity: u64, millis: Range<u64>) -> (u64, Duration) {
    let (mut link, mut busy_until) = (VecDeque::new(), leader.now);
    let (mut bytes, mut longest) = (0, Duration::ZERO);
    for milli in 0..millis.end {
        for append in appends(&sent, 3) {
            let size = append.entries.byte_len() as u64;
            if millis.contains(&milli) {
                (bytes, longest) = (bytes + size, longest.max(busy_until.since(leader.now)));
            }
            busy_until = busy_until.max(leader.now) + Duration::from_micros(size * 1_000_000 / capacity);
            link.push_back((busy_until, append));
        }
        sent = pass(leader, 1, &[2]);
        while let Some((_, append)) = link.pop_front_if(|(arrives, _)| *arrives <= leader.now) {
            sent.extend(leader.receive(3, 1, ack(&append)));
        }
    }
    (bytes * 1000 / (millis.end - millis.start), longest)
}

/// Otherwise the window of appends would wait on the link, and the clients' writes behind it: here for a second.
#[test]
fn a_follower_gets_less_than_the_configured_rate_if_that_would_fill_the_link() {
    // The small window is full so soon that the queue is not seen to grow.
    for window in [200_000, 6000] {
        let (rate, wait) = over_a_link(200_000, window);
        assert!((140_000..190_000).contains(&rate) && wait < Duration::from_millis(5), "{window}: {rate}, {wait:?}");
    }
    let (rate, wait) = over_a_link(600_000, 200_000);
    assert!((490_000..510_000).contains(&rate) && wait < Duration::from_millis(5), "{rate}, {wait:?}");
}

fn in_small_steps() -> Config {
    Config { catch_up_bytes_per_second: 500_000, max_inflight_bytes: 60_000, max_append_bytes: 10_000, ..config() }
}

/// As after a snapshot. Finding the link's capacity makes others wait, and so does a rest that is too short to be throttled.
#[test]
fn a_link_whose_capacity_the_driver_knows_is_never_filled() {
    for (batches, max_cached_bytes) in [(200, 12 << 20), (20, 4 << 20)] {
        let run = |limit: Option<u64>| {
            let (mut leader, first) = far_behind(Config { max_cached_bytes, ..in_small_steps() }, batches);
            limit.into_iter().for_each(|limit| leader.raft.limit_catch_up(NodeId(3), limit, u64::MAX));
            let sent = leader.receive(3, 1, ack(&first));
            carry(&mut leader, sent, 200_000, 0..2000)
        };
        let (_, wait) = run(None);
        assert!(wait > Duration::from_millis(100), "{batches}: {wait:?}");
        let (rate, wait) = run(Some(160_000));
        assert!((150_000..165_000).contains(&rate) && wait < Duration::from_millis(5), "{batches}: {rate}, {wait:?}");
    }
}

#[test]
fn a_limit_holds_for_a_follower_that_is_throttled_already_and_never_raises_its_rate() {
    let config = Config { max_cached_bytes: 12 << 20, ..in_small_steps() };
    for (limit, expected) in [(0, 64_000), (160_000, 160_000), (u64::MAX, 500_000)] {
        let (mut leader, sent) = far_ahead(config.clone(), 200);
        leader.raft.limit_catch_up(NodeId(3), limit, u64::MAX);
        let (rate, _) = carry(&mut leader, sent, 10_000_000, 1000..3000);
        assert!(rate.abs_diff(expected) < expected / 20, "{rate} with a limit of {limit}");
    }
}

#[test]
fn a_limit_leaves_no_low_rate_behind_when_the_link_is_reset() {
    let (mut leader, sent) = far_ahead(Config { max_cached_bytes: 12 << 20, ..in_small_steps() }, 200);
    leader.raft.limit_catch_up(NodeId(3), 0, u64::MAX);
    let before = carry(&mut leader, sent, 10_000_000, 500..1000).0;
    let sent = leader.step(Input::LinkReset(NodeId(3)));
    let after = carry(&mut leader, sent, 10_000_000, 200..700).0;
    assert!(before < 70_000 && after > 490_000, "{before}, {after}");
}

#[test]
fn a_limit_ends_after_its_bytes() {
    let rate_within = |millis| {
        let (mut leader, sent) = far_ahead(Config { max_cached_bytes: 12 << 20, ..in_small_steps() }, 200);
        leader.raft.limit_catch_up(NodeId(3), 100_000, 300_000);
        carry(&mut leader, sent, 10_000_000, millis).0
    };
    let (before, after) = (rate_within(1000..2000), rate_within(3200..4200));
    assert!(before < 105_000 && after > 490_000, "{before}, {after}");
}

/// The follower lacks too little for a throttle to begin.
#[test]
fn the_throttle_outlasts_a_limit() {
    let config = Config { max_cached_bytes: 4 << 20, max_inflight_appends: 1, ..in_small_steps() };
    let (mut leader, first) = far_behind(config, 20);
    // It ends with the second append, which waits for the first one's acknowledgement.
    leader.raft.limit_catch_up(NodeId(3), 100_000, 600);
    let sent = leader.receive(3, 1, ack(&first));
    assert_eq!((got(&sent).len(), got(&pass(&mut leader, 120, &[2])).len()), (1, 0));
    let sent = next(&mut leader, &sent);
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0]);
}

/// As when nothing follows a snapshot at first, and clients write while the follower takes it over.
#[test]
fn a_limit_outlasts_a_probe_with_the_whole_log() {
    let (mut leader, mut sent) = lagging(&Config { max_append_bytes: 1, ..in_small_steps() });
    while !got(&sent).is_empty() {
        sent = next(&mut leader, &sent);
    }
    leader.raft.step(leader.now, Input::LinkReset(NodeId(3)));
    leader.raft.limit_catch_up(NodeId(3), 0, u64::MAX);
    let probe = leader.settle();
    commit_with_second(&mut leader, 200);
    let sent = next(&mut leader, &probe);
    assert_eq!((got(&sent), got(&next(&mut leader, &sent))), (vec![41], vec![]));
}

/// Commits entries of 1000 bytes with server 2, and lets the leader notice that. Returns what else it sent first.
fn commit_with_second(leader: &mut Server, entries: usize) -> Vec<Envelope> {
    let (_, first) = leader.propose(&vec!["x".repeat(1000).as_str(); entries]);
    let mut sent = first.clone();
    while let Some(append) = appends(&sent, 2).pop() {
        sent = leader.receive(2, 1, ack(&append));
    }
    beat(leader, &[2]);
    first
}

/// Otherwise the follower would be throttled whenever it falls a little behind, for as long as this server leads.
#[test]
fn a_limit_ends_when_the_follower_has_all_or_its_link_is_reset() {
    let config =
        Config { catch_up_bytes_per_second: 50_000, max_cached_bytes: 1 << 20, max_append_bytes: 1, ..config() };
    let (mut leader, sent) = lagging(&config);
    leader.raft.limit_catch_up(NodeId(3), 0, u64::MAX);
    let mut sent = next(&mut leader, &sent);
    assert_eq!(got(&next(&mut leader, &sent)), [0; 0], "it is throttled");
    // Until it has all.
    sent = leader.pass(50);
    carry(&mut leader, sent, 10_000_000, 0..2000);
    assert_eq!(leader.progress(3).0, 40);
    let mut sent = commit_with_second(&mut leader, 10);
    for index in 42..=50 {
        sent = next(&mut leader, &sent);
        assert_eq!(got(&sent), [index]);
    }

    let (mut leader, _) = lagging(&config);
    leader.raft.limit_catch_up(NodeId(3), 0, u64::MAX);
    let mut sent = leader.step(Input::LinkReset(NodeId(3)));
    for index in 3..=40 {
        sent = next(&mut leader, &sent);
        assert_eq!(got(&sent), [index]);
    }
}

/// Appends of the size that suits the configured rate would carry half of what clients write here.
#[test]
fn a_follower_catches_up_with_clients_that_write_more_than_the_configured_rate() {
    let config = Config { catch_up_bytes_per_second: 50_000, max_cached_bytes: 1 << 20, ..config() };
    let (mut leader, mut on_its_way) = lagging(&config);
    for milli in 0..1000 {
        let (_, mut sent) = leader.propose(&[&"x".repeat(1000)]);
        while let Some(append) = appends(&sent, 2).pop() {
            on_its_way.extend(std::mem::replace(&mut sent, leader.receive(2, 1, ack(&append))));
        }
        on_its_way.extend(sent);
        on_its_way.extend(pass(&mut leader, 1, &[2]));
        // Server 3 falls far behind. Then it acknowledges one append every two milliseconds.
        if milli >= 400 && milli % 2 == 0 && !appends(&on_its_way, 3).is_empty() {
            on_its_way = next(&mut leader, &on_its_way);
        }
    }
    let lacks = leader.commit() - leader.progress(3).0;
    assert!(lacks < 10, "{lacks}");
}

/// A leader that has committed `batches` of 30 KB with server 2, and what it sends when server 3 is back.
fn far_ahead(config: Config, batches: usize) -> (Server, Vec<Envelope>) {
    let (mut leader, last) = far_behind(config, batches);
    let sent = leader.receive(3, 1, ack(&last));
    (leader, sent)
}

/// The same before server 3 is back, and the last append that it was sent.
fn far_behind(config: Config, batches: usize) -> (Server, AppendEntries) {
    let (mut leader, asked) = Server::leading_with(config, 3);
    (2..=3).for_each(|from| drop(leader.receive(from, 1, ack(&appends(&asked, from)[0]))));
    let mut early = Vec::new();
    for _ in 0..batches {
        let (_, mut sent) = leader.propose(&["x".repeat(500).as_str(); 60]);
        early.extend(appends(&sent, 3));
        while let Some(append) = appends(&sent, 2).pop() {
            sent = leader.receive(2, 1, ack(&append));
        }
    }
    // Until the commits are no longer recent: the follower would get four times their rate.
    (0..3).for_each(|_| beat(&mut leader, &[2]));
    (leader, early.pop().expect("it was sent something"))
}

/// On a link that is far slower than the first rate, all of it waits in a queue before that can be noticed.
#[test]
fn a_throttled_follower_gets_a_quarter_of_the_window() {
    let config = Config { catch_up_bytes_per_second: 8_000_000, max_cached_bytes: 16 << 20, ..config() };
    let (mut leader, mut sent) = far_ahead(Config { max_inflight_bytes: 4 << 20, ..config }, 500);
    (0..300).for_each(|_| sent.extend(pass(&mut leader, 1, &[2])));
    let bytes: usize = appends(&sent, 3).iter().map(|append| append.entries.byte_len()).sum();
    assert!((1 << 20..(1 << 20) + 40_000).contains(&bytes), "{bytes}");
}

#[test]
fn a_follower_knows_that_it_lacks_committed_entries() {
    let mut follower = Server::new(3);
    let mut receive = |after: u64, commit| {
        follower.receive(2, 1, append(1, id(after.min(1), after), &[1], commit));
        follower.raft.is_catching_up()
    };
    assert_eq!([receive(0, 0), receive(1, 4), receive(2, 4), receive(3, 4)], [false, true, true, false]);
}
