//! The check of watches: no event is lost, repeated or out of order.
//!
//! A [`Watch`] checks each response against the earlier ones. At the end, it must have had all [`Changes`] in its range
//! that anybody knows of, from another watch or as a writer.

use std::collections::{BTreeSet, HashMap};

use anyhow::{Context as _, Result, bail, ensure};
use raft_node_etcd_proto::etcdserverpb::WatchResponse;
use raft_node_etcd_proto::mvccpb::event::EventType;
use raft_node_etcd_proto::mvccpb::{Event, KeyValue};

use crate::{api, clients};

/// Revision, key, and the number in the new value. A deletion has none.
pub(super) type Changes = BTreeSet<(i64, String, Option<u64>)>;

/// What a watch has delivered, on all nodes where it was resumed.
#[derive(Debug)]
pub(super) struct Watch {
    prefix: &'static str,
    /// It began behind this revision.
    after: i64,
    /// It has told of everything up to this revision, by events or by progress.
    pub(super) through: i64,
    /// The revision of each event.
    revisions: Vec<i64>,
    /// The revision of each key that had an event; `None` after a deletion.
    keys: HashMap<String, Option<i64>>,
}

impl Watch {
    pub(super) fn new(prefix: &'static str, after: i64) -> Watch {
        Watch { prefix, after, through: after, revisions: Vec::new(), keys: HashMap::new() }
    }

    /// Checks a response with events or progress, and adds what it tells to `changes`.
    pub(super) fn take(&mut self, response: &WatchResponse, changes: &mut Changes) -> Result<()> {
        if response.events.is_empty() {
            let progress = api::revision(response.header);
            ensure!(progress >= self.through, "progress goes back from {} to {progress}", self.through);
            // Each revision changes a key.
            let complete = progress == self.through || !self.prefix.is_empty();
            ensure!(complete, "progress at {progress} comes before the events behind {}", self.through);
            self.through = progress;
        }
        let mut last: Option<&KeyValue> = None;
        for event in &response.events {
            let kv = event.kv.as_ref().context("an event has no key")?;
            let (revision, through) = (kv.mod_revision, self.through);
            // One response has all events of a revision. Our clients change several keys only in ascending order.
            let same_revision = last.is_some_and(|last| last.mod_revision == revision && last.key < kv.key);
            ensure!(revision > through || same_revision, "revision {revision} comes after {through}");
            ensure!(revision <= through + 1 || !self.prefix.is_empty(), "revision {} is lost", through + 1);
            self.event(event, kv, changes).with_context(|| format!("revision {revision}, key {:?}", kv.key))?;
            (self.through, last) = (revision, Some(kv));
            self.revisions.push(revision);
        }
        Ok(())
    }

    fn event(&mut self, event: &Event, kv: &KeyValue, changes: &mut Changes) -> Result<()> {
        let (key, prev) = (String::from_utf8(kv.key.to_vec())?, event.prev_kv.as_ref());
        ensure!(key.starts_with(self.prefix), "the key is not watched");
        let is_put = event.r#type() == EventType::Put;
        let replaced = prev.map(|prev| prev.mod_revision);
        match self.keys.insert(key.clone(), is_put.then_some(kv.mod_revision)) {
            Some(known) => ensure!(replaced == known, "prev_kv has revision {replaced:?} instead of {known:?}"),
            None => ensure!(replaced <= Some(self.after), "prev_kv has revision {replaced:?}, which had no event"),
        }
        if is_put {
            let expected = prev.map_or((kv.mod_revision, 1), |prev| (prev.create_revision, prev.version + 1));
            let actual = (kv.create_revision, kv.version);
            ensure!(actual == expected, "create revision and version are {actual:?} instead of {expected:?}");
        }
        ensure!(is_put || prev.is_some(), "a deletion has no prev_kv");
        if let Some(prev) = prev {
            changes.insert((prev.mod_revision, key.clone(), Some(number(prev)?)));
        }
        changes.insert((kv.mod_revision, key, is_put.then(|| number(kv)).transpose()?));
        Ok(())
    }

    /// Checks a cancellation, if clients have asked to compact up to `compacted`. Returns the watch that starts over.
    pub(super) fn cancel(&self, response: &WatchResponse, compacted: i64) -> Result<Watch> {
        let (mark, next) = (response.compact_revision, self.through + 1);
        ensure!(mark > next, "cancelled before {next}, with compact_revision {mark}: {:?}", response.cancel_reason);
        ensure!(mark <= compacted, "cancelled with compact_revision {mark}, which nobody has asked for");
        Ok(Watch::new(self.prefix, mark - 1))
    }

    /// Checks that it had all `changes` in its range. Its own events are among them, so it is enough to count.
    pub(super) fn check(&self, changes: &Changes) -> Result<()> {
        let [from, to] = [self.after, self.through].map(|revision| (revision + 1, String::new(), None));
        let mut own = self.revisions.iter();
        for (revision, key, _) in changes.range(from..to).filter(|(_, key, _)| key.starts_with(self.prefix)) {
            if own.next() != Some(revision) {
                bail!("an event of revision {revision} is lost, or is not what others know, such as that of {key}");
            }
        }
        Ok(())
    }
}

/// The keys of locks have no value.
fn number(kv: &KeyValue) -> Result<u64> {
    if kv.value.is_empty() { Ok(0) } else { clients::number(&kv.value) }
}

#[cfg(test)]
mod tests {
    use raft_node_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    /// The state of a key after puts at these revisions. Its value is the last of them.
    fn kv(key: &'static str, revisions: &[i64]) -> Option<KeyValue> {
        let (&create_revision, &mod_revision) = revisions.first().zip(revisions.last())?;
        let (value, version) = (format!("{mod_revision}:").into(), revisions.len().try_into().unwrap());
        Some(KeyValue { key: key.into(), create_revision, mod_revision, version, value, lease: 0 })
    }

    /// The last of the puts at these revisions.
    fn put(key: &'static str, revisions: &[i64]) -> Event {
        Event { kv: kv(key, revisions), prev_kv: kv(key, &revisions[..revisions.len() - 1]), ..Event::default() }
    }

    fn delete(key: &'static str, puts: &[i64], revision: i64) -> Event {
        Event { r#type: EventType::Delete.into(), kv: kv(key, &[revision]), prev_kv: kv(key, puts) }
    }

    fn events(events: &[Event]) -> WatchResponse {
        WatchResponse { events: events.to_vec(), ..WatchResponse::default() }
    }

    fn progress(revision: i64) -> WatchResponse {
        WatchResponse { header: Some(ResponseHeader { revision, ..ResponseHeader::default() }), ..events(&[]) }
    }

    /// What is wrong with a watch from revision 2 on, if others know that `a` was put at revision 2.
    fn problem(prefix: &'static str, responses: &[WatchResponse]) -> String {
        let (mut watch, mut changes) = (Watch::new(prefix, 1), Changes::from([(2, "a".to_owned(), Some(2))]));
        let taken = responses.iter().try_for_each(|response| watch.take(response, &mut changes));
        taken.and_then(|()| watch.check(&changes)).err().map_or_default(|error| format!("{error:#}"))
    }

    #[test]
    fn a_complete_watch_passes() {
        let both = events(&[put("a", &[2, 3]), put("b", &[1, 3]), delete("a", &[2, 3], 4), put("a", &[5])]);
        assert_eq!(problem("", &[progress(1), events(&[put("a", &[2])]), both, progress(5)]), "");
        assert_eq!(problem("b", &[progress(2), events(&[put("b", &[1, 3])]), progress(9)]), "");
    }

    #[test]
    fn events_that_are_lost_repeated_or_reordered_are_found() {
        let (a, b) = (|| put("a", &[2]), || put("b", &[2]));
        let other_value = KeyValue { value: "7:".into(), ..kv("a", &[2]).unwrap() };
        for (prefix, responses, expected) in [
            ("", vec![events(&[a(), put("b", &[4])])], "revision 3 is lost"),
            ("", vec![events(&[b()])], "revision 2 is lost, or"),
            ("a", vec![events(&[put("ab", &[3])])], "revision 2 is lost, or"),
            ("a", vec![events(&[Event { kv: Some(other_value.clone()), ..a() }])], "not what others know"),
            ("", vec![events(&[a(), a()])], "2 comes after 2"),
            ("", vec![events(&[a()]), events(&[a()])], "2 comes after 2"),
            ("", vec![events(&[a()]), events(&[b()])], "2 comes after 2"),
            ("", vec![events(&[b(), a()])], "2 comes after 2"),
            ("a", vec![events(&[put("ab", &[3]), a()])], "2 comes after 3"),
            ("b", vec![events(&[a()])], "not watched"),
            ("", vec![progress(2)], "comes before the events"),
            ("a", vec![progress(2)], "revision 2 is lost, or"),
            ("a", vec![progress(2), events(&[a()])], "2 comes after 2"),
            ("", vec![events(&[a()]), progress(1)], "goes back"),
            ("", vec![events(&[a(), put("a", &[3])])], "None instead of Some(2)"),
            ("b", vec![events(&[put("b", &[3, 4])])], "had no event"),
            ("b", vec![events(&[delete("b", &[], 2)])], "no prev_kv"),
            ("b", vec![events(&[Event { prev_kv: None, ..put("b", &[1, 2]) }])], "(1, 2) instead of (2, 1)"),
            ("", vec![events(&[a(), Event { prev_kv: Some(other_value), ..put("a", &[2, 3]) }])], "others know"),
        ] {
            let problem = problem(prefix, &responses);
            assert!(problem.contains(expected), "{problem:?} for {responses:?}");
        }
    }

    #[test]
    fn only_a_compaction_of_what_comes_next_may_cancel() {
        let cancel = |compact_revision| {
            let response = WatchResponse { canceled: true, compact_revision, ..WatchResponse::default() };
            Watch::new("", 4).cancel(&response, 8).ok().map(|again| again.through + 1)
        };
        assert_eq!([0, 5, 6, 8, 9].map(cancel), [None, None, Some(6), Some(8), None]);
    }
}
