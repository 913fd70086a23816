//! The search for the leader: one request on its way from node to node.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::backoff::Patience;
use raft_node_api::protocol::Request;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::retry::{Failure, Repeat, Retries, Retry, Rules, WaitsOut};
use crate::span::Span;
use crate::{Client, Complaints, Error, Missing, conditions};

/// How often a node may deny that it leads, while others name it as the leader, before the client doubts that it is
/// connected to the right one: another node may have answered under its id. Once or twice is normal, since news of an
/// election takes a moment.
const DENIALS: u32 = 3;

/// A request with less time left does not put off dialling other nodes.
const TIME_TO_DIAL: Duration = Duration::from_secs(1);

/// The time, but at most a quarter of the request's, that the last attempt at a busy node gets for its answer. Without an
/// answer the outcome would be unknown, although nothing was done.
const TIME_TO_ANSWER: Duration = Duration::from_millis(500);

/// When a patient client repeats a command after a refusal that may pass.
const REFUSED_FOR: Duration = Duration::from_millis(20);

/// How long a group that no node has is waited for. It may be about to be created.
const TIME_TO_APPEAR: Duration = Duration::from_millis(500);

/// What a request is for, as far as it matters on its way.
#[derive(Clone, Copy)]
pub(crate) struct Purpose {
    /// Whether success shows that the node leads: for a write, or a change of the membership.
    is_change: bool,
    /// Whether any member can carry it out.
    is_query: bool,
    /// Whether to wait for a node as long as it is alive: a write is not done sooner by asking again, and a change of
    /// the membership or a transfer takes as long as it takes.
    is_patient: bool,
}

impl Purpose {
    pub(crate) fn of(request: &Request) -> Self {
        let is_change = matches!(request, Request::Write { .. } | Request::Member { .. });
        let is_query = matches!(request, Request::Read { .. });
        Purpose { is_change, is_query, is_patient: is_change || matches!(request, Request::Transfer { .. }) }
    }

    /// The time of an attempt that begins at `start`, if that of the request lasts until `end`.
    pub(crate) fn attempt_span(self, client: &Client, start: Instant, end: Instant) -> Span {
        // To give up a write that is in the log gains nothing. The link finds out whether the node is alive.
        let own =
            start.checked_add(client.inner.attempt_timeout).filter(|_| !self.is_patient && !client.inner.is_patient);
        Span { start, end: own.map_or(end, |own| own.min(end)) }
    }

    /// Notes whom to ask next time, now that `node` has served the request.
    fn was_served(self, client: &Client, node: NodeId) {
        client.inner.contact.set(node);
        // Followers answer reads, too.
        if self.is_change {
            client.inner.leader.set(node);
        }
    }
}

/// The state of one request on its way from node to node.
pub(crate) struct Search {
    pub(crate) span: Span,
    retries: Retries,
    purpose: Purpose,
    nodes: Complaints,
    saw_leader: bool,
    /// Whether a node that has the group has answered.
    saw_node: bool,
    /// The nodes that have said that they do not have the group.
    without_group: BTreeSet<NodeId>,
    /// The nodes that have refused the client's certificate.
    refusing: BTreeSet<NodeId>,
    /// Whether a node was connected, although it did not answer.
    saw_connection: bool,
    /// How often a node said that it does not lead, and knows nobody who does.
    denials: BTreeMap<NodeId, u32>,
    /// The node that was last said to lead, until it has denied that.
    named: Option<NodeId>,
    /// Attempts since the last pause, and the nodes that were asked.
    tries: usize,
    pub(crate) asked: SmallVec<NodeId, 2>,
    last: Option<NodeId>,
    /// When the last attempt began.
    asked_at: Instant,
    patience: Patience,
    /// When to retry, if the last answer was that the node is busy.
    busy: Option<Duration>,
    /// Whether the last answer was that the node does not lead.
    was_not_leader: bool,
    /// Whether the last answer named a leader that refuses this client's connections.
    pub(crate) is_locked_out: bool,
}

impl Search {
    pub(crate) fn new(client: &Client, request: &Request, repeat: Repeat, span: Span) -> Self {
        let purpose = Purpose::of(request);
        let is_patient = client.inner.is_patient;
        let waits_out =
            if is_patient && repeat == Repeat::Recognised { WaitsOut::Refusals } else { WaitsOut::Elections };
        let rules = Rules { asks_around: is_patient && purpose.is_query, ..Rules::new(repeat, waits_out) };
        Search {
            span,
            retries: Retries::new(rules),
            purpose,
            nodes: Complaints::default(),
            saw_leader: false,
            saw_node: false,
            without_group: BTreeSet::new(),
            refusing: BTreeSet::new(),
            saw_connection: false,
            denials: BTreeMap::new(),
            named: None,
            tries: 0,
            asked: SmallVec::new(),
            last: None,
            asked_at: span.start,
            patience: Patience::default(),
            busy: None,
            was_not_leader: false,
            is_locked_out: false,
        }
    }

    /// The node to ask now: the leader, if one is known, otherwise the client's contact, or else each node in turn.
    pub(crate) fn next_node(&mut self, client: &Client) -> NodeId {
        let next = || client.inner.nodes.in_turn(self.last).first().copied().unwrap_or_default();
        let node = client.preferred().unwrap_or_else(next);
        self.asks(node, Instant::now());
        node
    }

    /// Notes that an attempt at `node` begins at this time.
    fn asks(&mut self, node: NodeId, at: Instant) {
        (self.last, self.asked_at) = (Some(node), at);
        self.tries += 1;
        if !self.asked.contains(&node) {
            self.asked.push(node);
        }
    }

    fn attempt_deadline(&self, client: &Client) -> Instant {
        self.purpose.attempt_span(client, self.asked_at, self.span.end).end
    }

    /// Learns from a failed attempt at `node`, and asks the rule what follows.
    pub(crate) fn after(&mut self, client: &Client, node: NodeId, failure: &Failure) -> Retry {
        self.learn(client, node, failure);
        let retry = self.retries.after(failure, self.spare(client, failure));
        if retry == Retry::Reroute && failure.may_have_effect() && self.retries.doubt().is_some() {
            client.inner.repeated.fetch_add(1, Ordering::Relaxed);
        }
        retry
    }

    /// Notes whom to ask next, and what to tell the caller in the end.
    fn learn(&mut self, client: &Client, node: NodeId, failure: &Failure) {
        self.busy = if let Failure::Busy(retry_after) = failure { Some(*retry_after) } else { None };
        self.was_not_leader = matches!(failure, Failure::NotLeader(..));
        self.is_locked_out = false;
        if self.busy.is_none() {
            self.patience.not_refused();
        }
        let is_silent = matches!(failure, Failure::NotSent(..)) || failure.may_have_effect();
        self.saw_node |= !is_silent && !matches!(failure, Failure::NoGroup(_));
        let was_reached = failure.may_have_effect() || self.span.is_over() && client.inner.nodes.is_linked(node);
        self.saw_connection |= is_silent && was_reached;
        // If the node had no time to answer, what it said before tells more.
        if !(is_silent && was_reached && self.span.is_over() && self.nodes.0.contains_key(&node)) {
            self.nodes.0.insert(node, client.complaint(failure));
        }
        if matches!(failure, Failure::NotSent(..)) && client.inner.nodes.refuses_certificate(node) {
            self.refusing.insert(node);
        } else {
            self.refusing.remove(&node);
        }
        match failure {
            Failure::NotSent(..) | Failure::InDoubt(..) => self.failed(client, node),
            Failure::NotLeader(_, Some((leader, address))) if *leader != node => {
                client.inner.nodes.learn(*leader, address.clone());
                self.follow_hint(client, node, *leader);
            }
            Failure::NotLeader(..) => {
                // Only right after it was named: otherwise it may yet win the election.
                if self.named.take_if(|named| *named == node).is_some() {
                    *self.denials.entry(node).or_default() += 1;
                }
                client.turn_from(node);
            }
            Failure::NoGroup(_) => {
                self.without_group.insert(node);
                client.turn_from(node);
            }
            // Perhaps only this group stops, so the node is not made suspect. If the node itself stops, its connection ends.
            Failure::Stopping(_) => client.turn_from(node),
            Failure::Busy(_) | Failure::RefusedForNow(_) => self.saw_leader = true,
            _ => {}
        }
    }

    /// `node` has said that `leader` leads.
    fn follow_hint(&mut self, client: &Client, node: NodeId, leader: NodeId) {
        self.named = Some(leader);
        if self.denials.get(&leader).is_some_and(|denials| *denials >= DENIALS) {
            self.denials.clear();
            client.inner.nodes.doubt(leader);
        }
        if let Some(why) = client.inner.nodes.refusal(leader) {
            self.nodes.0.insert(leader, why);
            self.is_locked_out = true;
            client.inner.leader.unset(node);
            client.inner.contact.set(node);
        } else if client.inner.nodes.is_suspect(leader) {
            // The named leader failed just now, which this node does not know yet: there will be an election. Or it is
            // back, and has won it.
            client.inner.nodes.seek(leader);
            client.turn_from(node);
        } else {
            client.inner.leader.set(leader);
        }
    }

    /// How long the request can wait after this `failure`.
    fn spare(&self, client: &Client, failure: &Failure) -> Duration {
        match failure {
            Failure::Busy(_) | Failure::RefusedForNow(_) => {
                // The next attempt may take as long as this one, so that time cannot be spent on waiting.
                let least = TIME_TO_ANSWER.min((self.span.end - self.span.start) / 4);
                self.span.left().saturating_sub(self.asked_at.elapsed().max(least))
            }
            Failure::NoGroup(_) if !self.saw_node && self.without_group.len() >= client.inner.nodes.count() => {
                self.span.left().min(TIME_TO_APPEAR.saturating_sub(self.span.start.elapsed()))
            }
            Failure::NotSent(..) if self.refusing.len() >= client.inner.nodes.count().max(1) => Duration::ZERO,
            _ => self.span.left(),
        }
    }

    /// Waits, and then stays with the node that was asked.
    async fn stay(&mut self, client: &Client, wait: Duration) {
        self.tries = 0;
        tokio::time::sleep(wait).await;
        client.keep_in_touch(self.span.end).await;
    }

    /// Chooses another node: at once, until as many attempts were made as there are nodes.
    async fn reroute(&mut self, client: &Client) {
        if self.is_locked_out {
            return self.stay(client, Patience::after_refusal(rand::random()).min(self.span.left())).await;
        }
        let is_round_over = self.tries >= client.inner.nodes.count();
        if is_round_over || tokio::time::timeout_at(self.span.end, client.next_contact(self)).await == Ok(false) {
            self.pause().await;
            client.next_contact(self).await;
        }
    }

    fn failed(&self, client: &Client, node: NodeId) {
        client.turn_from(node);
        // Not if the request had no time left, which says nothing about the node. Nor as long as the link is open, over
        // which other requests may still be served: it is closed when the node gives no sign of life. Nor if it has
        // refused: it is there, and to seek it would only add to its work.
        let nodes = &client.inner.nodes;
        if !self.span.is_over() && !nodes.is_linked(node) && nodes.refusal(node).is_none() {
            nodes.suspect(node);
        }
    }

    /// Whether it is best to wait until the connected nodes hear of an election, instead of dialling others.
    ///
    /// Not for long, since they may be cut off from the others; and only if there is time to dial afterwards.
    pub(crate) fn awaits_election(&self) -> bool {
        self.was_not_leader && !self.patience.has_waited_often() && self.span.left() > TIME_TO_DIAL
    }

    pub(crate) async fn pause(&mut self) {
        self.tries = 0;
        self.asked.clear();
        let wait = self.patience.after_all(self.span.start.elapsed(), self.span.left(), rand::random());
        tokio::time::sleep_until(self.span.end.min(Instant::now() + wait)).await;
    }

    pub(crate) fn give_up(self) -> Error {
        if let Some(why) = self.retries.doubt() {
            return Error::OutcomeUnknown { why: why.to_owned() };
        }
        if let Some(why) = self.refusing.first().and_then(|node| self.nodes.0.get(node))
            && self.nodes.0.keys().all(|node| self.refusing.contains(node))
            && !self.saw_node
            && !self.saw_connection
        {
            return Error::CertificateRefused { why: why.clone() };
        }
        let reason = if let Some(retry_after) = self.busy {
            Missing::Room { retry_after }
        } else if self.saw_node && !self.saw_leader {
            Missing::Leader
        } else if !self.saw_node && !self.without_group.is_empty() {
            Missing::Group
        } else if self.saw_leader || self.saw_connection {
            Missing::Answer
        } else {
            Missing::Nodes
        };
        Error::Timeout { waited: self.span.start.elapsed(), reason, nodes: self.nodes }
    }
}

impl Client {
    /// Sends a request to one node after the other until it is done, has failed for good, or the time is over. If
    /// `repeat` is [`Repeat::Recognised`] and an earlier copy may have taken effect, the second value says why.
    pub(crate) async fn run(
        &self,
        request: &Request,
        repeat: Repeat,
        span: Span,
    ) -> Result<(Bytes, Option<String>), Error> {
        // Usually the first attempt is all there is to do.
        let mut first = None;
        if let Some(node) = self.preferred()
            && let Some(link) = self.inner.nodes.ready_link(node, self.inner.group)
        {
            let own = Purpose::of(request).attempt_span(self, Instant::now(), span.end);
            match self.call(&link, request, own, span.end).await {
                Ok(body) => {
                    Purpose::of(request).was_served(self, node);
                    return Ok((body, None));
                }
                Err(failure) => first = Some((node, own.start, failure)),
            }
        }
        // Boxed: the future is large and rarely needed.
        Box::pin(self.search(request, Search::new(self, request, repeat, span), first)).await
    }

    /// The rest of [`run`](Self::run). `made` is an attempt that was made already: at which node, when, and why it
    /// has failed.
    pub(crate) async fn search(
        &self,
        request: &Request,
        search: Search,
        made: Option<(NodeId, Instant, Failure)>,
    ) -> Result<(Bytes, Option<String>), Error> {
        let due = conditions::due(search.span);
        let mut asking = pin!(self.ask_in_turn(request, search, made));
        if let Ok(outcome) = tokio::time::timeout_at(due, &mut asking).await {
            return outcome;
        }
        self.ask_for_conditions();
        asking.await.map_err(|error| self.inner.conditions.explain(error))
    }

    async fn ask_in_turn(
        &self,
        request: &Request,
        mut search: Search,
        mut made: Option<(NodeId, Instant, Failure)>,
    ) -> Result<(Bytes, Option<String>), Error> {
        let span = search.span;
        if made.is_none() {
            self.keep_in_touch(span.end).await;
        }
        loop {
            let doubt = search.retries.doubt().map(str::to_owned);
            let (node, failure) = if let Some((node, at, failure)) = made.take() {
                search.asks(node, at);
                (node, failure)
            } else {
                let node = search.next_node(self);
                match self.attempt(node, request, search.attempt_deadline(self), span.end).await {
                    Ok(body) => {
                        search.purpose.was_served(self, node);
                        return Ok((body, doubt));
                    }
                    Err(failure) => (node, failure),
                }
            };
            match search.after(self, node, &failure) {
                Retry::Never => {
                    let error = Error::of(failure);
                    // If an earlier copy may have taken effect, the outcome is unknown, whatever became of the last one.
                    let unknown = doubt.map(|why| format!("{why}; when it was repeated: {error}"));
                    return Err(unknown.map_or(error, |why| Error::OutcomeUnknown { why }));
                }
                Retry::OutOfTime => return Err(search.give_up()),
                Retry::AskAround => {
                    let outcome = self.ask_around(request, node, span).await.unwrap_or(Err(failure));
                    return Ok((outcome.map_err(Error::of)?, None));
                }
                Retry::Reroute => search.reroute(self).await,
                Retry::After(told) => {
                    let told = if search.busy.is_some() { told } else { REFUSED_FOR };
                    let spare = search.spare(self, &failure);
                    let wait = search.patience.after_busy(told, spare, rand::random());
                    search.stay(self, wait.unwrap_or(spare)).await;
                }
            }
            if span.is_over() {
                return Err(search.give_up());
            }
        }
    }

    /// Offers a query that one node has `declined` to each other node in turn. `None` if no node takes it up.
    async fn ask_around(&self, query: &Request, declined: NodeId, span: Span) -> Option<Result<Bytes, Failure>> {
        let nodes = &self.inner.nodes;
        let mut others = nodes.in_turn(Some(declined));
        others.retain(|node| *node != declined);
        others.sort_by_cached_key(|node| !nodes.is_linked(*node));
        for node in others {
            let rules = Rules { max_in_doubt: 1, ..Rules::at_one_node(Repeat::Harmless, WaitsOut::Overload) };
            let outcome = self.persist(node, query, span, rules).await.map_err(|given_up| given_up.failure);
            if matches!(outcome, Ok(_) | Err(Failure::BadRequest(_))) {
                self.turn_from(declined);
                self.inner.contact.set(node);
                return Some(outcome);
            }
        }
        None
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use raft_core::GroupId;
    use testkit::Site;

    use super::*;
    use crate::ClientConfig;
    use raft_node_api::Consistency;

    const NODE: NodeId = NodeId(1);

    /// A client of a node that does not exist.
    pub(crate) fn client(attempt_timeout: Duration) -> Client {
        let tls = Site::new().client_tls("client");
        let config = ClientConfig::new([(NODE, "127.0.0.1:1".to_owned())].into(), tls);
        Client::new(ClientConfig { attempt_timeout, ..config }).unwrap()
    }

    /// The end of such an attempt is later than the clock can tell. Every read panicked.
    #[tokio::test]
    async fn an_attempt_may_take_as_long_as_the_request() {
        let client = client(Duration::MAX);
        let read = Request::Read { group: GroupId::FIRST, consistency: Consistency::Stale, query: Bytes::new() };
        let search = Search::new(&client, &read, Repeat::Harmless, Span::from_now(Duration::from_secs(5)));
        assert_eq!(search.attempt_deadline(&client), search.span.end);
    }

    #[tokio::test]
    async fn a_busy_node_is_not_asked_again_without_time_for_its_answer() {
        let client = client(Duration::from_secs(1));
        let write = Request::Write { group: GroupId::FIRST, command: Bytes::new() };
        let hour = Duration::from_hours(1);
        for (told, is_given_up) in [(hour / 2, false), (hour.saturating_sub(TIME_TO_ANSWER / 2), true)] {
            let mut search = Search::new(&client, &write, Repeat::Recognised, Span::from_now(hour));
            let retry = search.after(&client, NODE, &Failure::Busy(told));
            assert_eq!(retry == Retry::OutOfTime, is_given_up, "{told:?}");
        }
    }

    #[tokio::test]
    async fn a_request_that_is_out_of_time_does_not_count_as_repeated() {
        let client = client(Duration::from_secs(1));
        let write = Request::Write { group: GroupId::FIRST, command: Bytes::new() };
        for (left, repeated) in [(Duration::ZERO, 0), (Duration::from_hours(1), 1)] {
            let mut search = Search::new(&client, &write, Repeat::Recognised, Span::from_now(left));
            search.after(&client, NODE, &Failure::InDoubt(NODE, "no reply in time".into()));
            assert_eq!(client.repeated(), repeated, "{left:?}");
        }
    }
}
