//! The search for the leader: one request on its way from node to node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::backoff::Patience;
use raft_node_api::protocol::{Request, Response};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::link::LinkError;
use crate::span::Span;
use crate::{Client, Complaints, Error, Missing};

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

/// What became of one attempt.
pub(crate) enum Attempt {
    Response(Response),
    NotSent(String),
    MaybeSent(String),
    /// There is an answer, of which this client can make no use.
    Unusable(String),
}

impl From<LinkError> for Attempt {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::NotSent(why) => Attempt::NotSent(why),
            LinkError::MaybeSent(why) => Attempt::MaybeSent(why),
            LinkError::Unusable(why) => Attempt::Unusable(why),
        }
    }
}

/// What follows from an attempt.
pub(crate) enum Verdict {
    Done(Bytes),
    Failed(Error),
    /// The node's program cannot answer the query. That of another node may.
    Declined(Error),
    /// Try the next node at once.
    Again,
    /// Every node was tried: wait first.
    AgainLater,
    /// The node is busy, or the leader refuses connections: wait for this time, then try again.
    AgainAfter(Duration),
    /// There is no use in trying again in the time that is left.
    GiveUp,
}

/// What a second copy of a request would do, when the first may have been carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    /// It would take effect once more, so none is ever sent.
    Count,
    /// It has no effect of its own, but the caller has to know whether the first one may have had one.
    AreRecognised,
    /// It does nothing that anybody would notice.
    AreHarmless,
}

/// What a request is for, as far as it matters on its way.
#[derive(Clone, Copy)]
pub(crate) struct Purpose {
    /// Whether [`Response::Done`] shows that the node leads: for a write, or a change of the membership.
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

    /// Notes whom to ask next time, now that `node` has answered with [`Response::Done`].
    pub(crate) fn was_served(self, client: &Client, node: NodeId) {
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
    copies: Copies,
    purpose: Purpose,
    /// Why an earlier copy may have taken effect, if one may have.
    pub(crate) maybe_done: Option<String>,
    nodes: Complaints,
    saw_leader: bool,
    /// Whether a node that has the group has answered.
    saw_node: bool,
    /// The nodes that have said that they do not have the group.
    without_group: BTreeSet<NodeId>,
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
}

impl Search {
    pub(crate) fn new(request: &Request, copies: Copies, span: Span) -> Self {
        Search {
            span,
            copies,
            purpose: Purpose::of(request),
            maybe_done: None,
            nodes: Complaints::default(),
            saw_leader: false,
            saw_node: false,
            without_group: BTreeSet::new(),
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
    pub(crate) fn asks(&mut self, node: NodeId, at: Instant) {
        (self.last, self.asked_at) = (Some(node), at);
        self.tries += 1;
        if !self.asked.contains(&node) {
            self.asked.push(node);
        }
    }

    pub(crate) fn attempt_deadline(&self, client: &Client) -> Instant {
        self.purpose.attempt_span(client, self.asked_at, self.span.end).end
    }

    pub(crate) fn judge(&mut self, client: &Client, node: NodeId, attempt: Attempt) -> Verdict {
        self.busy = match attempt {
            Attempt::Response(Response::Busy { retry_after }) => Some(retry_after),
            _ => None,
        };
        self.was_not_leader = matches!(attempt, Attempt::Response(Response::NotLeader { .. }));
        if self.busy.is_none() {
            self.patience.not_refused();
        }
        match attempt {
            Attempt::Response(response) => {
                self.saw_node |= !matches!(response, Response::NoGroup);
                self.judge_response(client, node, response)
            }
            Attempt::NotSent(why) if self.span.is_over() && client.inner.nodes.is_linked(node) => {
                // The node was reached, and what it said before tells more.
                self.saw_connection = true;
                self.failed(client, node);
                self.nodes.0.entry(node).or_insert(why);
                Verdict::GiveUp
            }
            Attempt::NotSent(why) => {
                self.failed(client, node);
                self.nodes.0.insert(node, why);
                self.again(client)
            }
            // The reply is too long for this client. The session tells the next attempt that the command was applied.
            Attempt::Unusable(why) if client.inner.is_patient && self.copies == Copies::AreRecognised => {
                self.unknown(client, node, why)
            }
            Attempt::Unusable(why) => Verdict::Failed(Error::BadAnswer(why)),
            Attempt::MaybeSent(why) => {
                self.saw_connection = true;
                self.failed(client, node);
                self.unknown(client, node, why)
            }
        }
    }

    fn judge_response(&mut self, client: &Client, node: NodeId, response: Response) -> Verdict {
        match response {
            Response::Done(body) => {
                self.purpose.was_served(client, node);
                Verdict::Done(body)
            }
            Response::NotLeader { hint: Some((leader, address)) } if leader != node => {
                self.nodes.0.insert(node, format!("does not lead, says that node {leader} does"));
                client.inner.nodes.learn(leader, address);
                self.named = Some(leader);
                if self.denials.get(&leader).is_some_and(|denials| *denials >= DENIALS) {
                    self.denials.clear();
                    client.inner.nodes.doubt(leader);
                }
                if let Some(why) = client.inner.nodes.refusal(leader) {
                    self.nodes.0.insert(leader, why);
                    client.inner.leader.unset(node);
                    client.inner.contact.set(node);
                    self.tries = 0;
                    return Verdict::AgainAfter(Patience::after_refusal(rand::random()).min(self.span.left()));
                }
                if client.inner.nodes.is_suspect(leader) {
                    // The named leader failed just now, which this node does not know yet: there will be an election.
                    // Or it is back, and has won it.
                    client.inner.nodes.seek(leader);
                    client.turn_from(node);
                } else {
                    client.inner.leader.set(leader);
                }
                self.again(client)
            }
            Response::NotLeader { .. } => {
                self.nodes.0.insert(node, "does not lead, and knows no leader".into());
                // Only right after it was named: otherwise it may yet win the election.
                if self.named.take_if(|named| *named == node).is_some() {
                    *self.denials.entry(node).or_default() += 1;
                }
                client.turn_from(node);
                self.again(client)
            }
            Response::Busy { retry_after } => self.again_after(retry_after, node, "is busy".into()),
            Response::Refused { later: true, why }
                if client.inner.is_patient && self.copies == Copies::AreRecognised =>
            {
                self.again_after(REFUSED_FOR, node, why)
            }
            Response::Refused { later: false, why } if client.inner.is_patient && self.purpose.is_query => {
                Verdict::Declined(Error::ChangeRefused { later: false, why })
            }
            Response::TooLarge { size, limit } => Verdict::Failed(Error::TooLarge { size, limit }),
            Response::Refused { later, why } => Verdict::Failed(Error::ChangeRefused { later, why }),
            Response::BadRequest(why) => Verdict::Failed(Error::BadRequest(why)),
            Response::NoGroup => {
                self.nodes.0.insert(node, format!("{:#} is not open there", client.group_id().name()));
                client.turn_from(node);
                self.without_group.insert(node);
                let is_nowhere = !self.saw_node && self.without_group.len() >= client.inner.nodes.count();
                if is_nowhere && self.span.start.elapsed() >= TIME_TO_APPEAR {
                    return Verdict::GiveUp;
                }
                self.again(client)
            }
            Response::Unknown => {
                client.turn_from(node);
                let why = "leadership was lost before it was committed, or the state machine has pushed no reply";
                self.unknown(client, node, why.into())
            }
            Response::ShuttingDown => {
                // Perhaps only this group stops, so the node is not made suspect. If the node itself stops, its
                // connection ends.
                client.turn_from(node);
                self.nodes.0.insert(node, "is shutting down".into());
                self.again(client)
            }
        }
    }

    /// The same node again, which has refused the request for now.
    fn again_after(&mut self, retry_after: Duration, node: NodeId, why: String) -> Verdict {
        self.saw_leader = true;
        self.nodes.0.insert(node, why);
        self.tries = 0;
        // The next attempt may take as long as this one, so that time cannot be spent on waiting.
        let least = TIME_TO_ANSWER.min((self.span.end - self.span.start) / 4);
        let left = self.span.left().saturating_sub(self.asked_at.elapsed().max(least));
        let wait = self.patience.after_busy(retry_after, left, rand::random());
        wait.map_or(Verdict::GiveUp, Verdict::AgainAfter)
    }

    /// Turns the error of the last attempt into that of the request. If an earlier copy may have taken effect, the
    /// outcome is unknown, whatever became of the last one.
    pub(crate) fn after_all(&mut self, error: Error) -> Error {
        match self.maybe_done.take() {
            Some(why) if !matches!(error, Error::OutcomeUnknown { .. }) => {
                Error::OutcomeUnknown { why: format!("{why}; when it was repeated: {error}") }
            }
            _ => error,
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

    fn unknown(&mut self, client: &Client, node: NodeId, why: String) -> Verdict {
        let why_here = format!("node {node}: {why}");
        let is_over = self.span.is_over();
        if is_over {
            // The node had no time to answer. What it said before tells more.
            self.nodes.0.entry(node).or_insert(why);
        } else {
            self.nodes.0.insert(node, why);
        }
        match self.copies {
            Copies::Count => return Verdict::Failed(Error::OutcomeUnknown { why: why_here }),
            Copies::AreRecognised => {
                // Without time left, it is not sent again.
                client.inner.repeated.fetch_add(u64::from(!is_over), Ordering::Relaxed);
                self.maybe_done = Some(why_here);
            }
            Copies::AreHarmless => {}
        }
        self.again(client)
    }

    /// Another node at once, until as many attempts were made as there are nodes.
    fn again(&mut self, client: &Client) -> Verdict {
        if self.tries < client.inner.nodes.count() { Verdict::Again } else { Verdict::AgainLater }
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
        if let Some(why) = self.maybe_done {
            return Error::OutcomeUnknown { why };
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
        let search = Search::new(&read, Copies::AreHarmless, Span::from_now(Duration::from_secs(5)));
        assert_eq!(search.attempt_deadline(&client), search.span.end);
    }

    #[tokio::test]
    async fn a_busy_node_is_not_asked_again_without_time_for_its_answer() {
        let client = client(Duration::from_secs(1));
        let write = Request::Write { group: GroupId::FIRST, command: Bytes::new() };
        let hour = Duration::from_hours(1);
        for (told, is_given_up) in [(hour / 2, false), (hour.saturating_sub(TIME_TO_ANSWER / 2), true)] {
            let mut search = Search::new(&write, Copies::AreRecognised, Span::from_now(hour));
            let verdict = search.judge(&client, NODE, Attempt::Response(Response::Busy { retry_after: told }));
            assert_eq!(matches!(verdict, Verdict::GiveUp), is_given_up, "{told:?}");
        }
    }

    #[tokio::test]
    async fn a_request_that_is_out_of_time_does_not_count_as_repeated() {
        let client = client(Duration::from_secs(1));
        let write = Request::Write { group: GroupId::FIRST, command: Bytes::new() };
        for (left, repeated) in [(Duration::ZERO, 0), (Duration::from_hours(1), 1)] {
            let mut search = Search::new(&write, Copies::AreRecognised, Span::from_now(left));
            search.judge(&client, NODE, Attempt::MaybeSent("no reply in time".into()));
            assert_eq!(client.repeated(), repeated, "{left:?}");
        }
    }
}
