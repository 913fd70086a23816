//! The service Watch. A stream does nothing while its client does not read.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use raft_node_etcd_proto::etcdserverpb::watch_create_request::FilterType;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use raft_node_kv::MAX_KEY_BYTES;
use raft_node_kv::auth::{Auth, KeyAccess, Need};
use raft_node_kv::commands::{AuthFailure, Change, Failure, KeyRange};
use raft_node_kv::service::{Error, until_answered};
use raft_node_runtime::request_log::Summary;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, Sleep, sleep};

use crate::api::{Client, Messages};
use crate::base::budget::Charge;
use crate::base::errors::Status;
use crate::base::gate::Gate;
use crate::base::streams::Protection;
use crate::hub::{Delivery, Mark, Subscription, WatcherId};
use crate::rpc::events::{Event, WatchReply};

/// Stands for no watcher, or for all of a stream.
const NO_ID: i64 = -1;
/// First and longest pause before a request for progress is looked at again.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

struct Watcher {
    id: i64,
    /// To read its keys.
    need: Need,
    with_previous: bool,
    /// Whether it wants puts, and deletes.
    wants: [bool; 2],
    takes_fragments: bool,
    wants_progress: bool,
    /// It has had no events since the last notification was due.
    is_quiet: bool,
    _lasting: Arc<Charge>,
}

struct Watch {
    client: Arc<Client>,
    controls: Controls,
    /// Stands before the `controls`, which have news far less often than the subscription.
    gate: Gate,
    /// The controls and the subscription take turns.
    subscription_is_next: bool,
    /// Set while there is a watcher, or a request in progress.
    protection: Protection,
    subscription: Subscription,
    watchers: HashMap<WatcherId, Watcher>,
    tokens: HashMap<i64, WatcherId>,
    /// Has changed if the watchers must be checked again.
    auth: Receiver<Arc<Auth>>,
    next_id: i64,
    ready: VecDeque<WatchReply>,
    /// Counts the events in `ready`.
    charge: Option<Charge>,
    /// The revision that a request for progress waits for, and the next pause.
    asked: Option<(i64, Duration)>,
    notify_at: Instant,
}

/// What a stream waits for, besides its subscription.
struct Controls {
    /// `None` once the client has closed its half. The watchers go on.
    requests: Option<Messages<WatchRequest>>,
    /// Has an item when users or roles have changed.
    auth_changes: BoxStream<'static, ()>,
    /// When the subscription is to get a mark, unless one is under way.
    timer: Pin<Box<Sleep>>,
    is_marked: bool,
}

enum Input {
    Delivery(Result<Delivery, Error>),
    /// Boxed, since deliveries are more frequent and need less.
    Request(Box<Result<WatchRequest, Status>>),
    AuthChanged,
    MarkIsDue,
}

impl Controls {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Input> {
        if self.auth_changes.poll_next_unpin(context) == Poll::Ready(Some(())) {
            return Poll::Ready(Input::AuthChanged);
        }
        if !self.is_marked && self.timer.as_mut().poll(context).is_ready() {
            return Poll::Ready(Input::MarkIsDue);
        }
        match self.requests.as_mut().map(|requests| requests.poll_next_unpin(context)) {
            Some(Poll::Ready(Some(request))) => return Poll::Ready(Input::Request(Box::new(request))),
            Some(Poll::Ready(None)) => self.requests = None,
            Some(Poll::Pending) | None => {}
        }
        Poll::Pending
    }
}

pub(crate) fn watch(
    client: Arc<Client>,
    requests: Messages<WatchRequest>,
    protection: Protection,
) -> Messages<WatchReply> {
    let interval = client.api.progress_interval;
    let auth = client.kv_service().store().auth_changes();
    let auth_changes =
        stream::unfold(auth.clone(), |mut auth| async { auth.changed().await.ok().map(|()| ((), auth)) });
    let controls = Controls {
        requests: Some(requests),
        auth_changes: auth_changes.fuse().boxed(),
        timer: Box::pin(sleep(interval)),
        is_marked: false,
    };
    let watch = Watch {
        subscription: client.subscription(),
        auth,
        client,
        controls,
        gate: Gate::new(),
        subscription_is_next: false,
        protection,
        watchers: HashMap::new(),
        tokens: HashMap::new(),
        next_id: 0,
        ready: VecDeque::new(),
        charge: None,
        asked: None,
        notify_at: Instant::now() + interval,
    };
    // Boxed, or it would be moved for each response.
    stream::try_unfold(Box::new(watch), |mut watch| async move { Ok(Some((watch.next().await?, watch))) }).boxed()
}

/// As Go prints a status. etcd's client compares the whole text, and then logs in again.
fn cancel_reason(failure: AuthFailure) -> String {
    let status = Status::from(failure);
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

impl Watch {
    async fn next(&mut self) -> Result<WatchReply, Status> {
        loop {
            self.protection.set(!self.watchers.is_empty());
            if let Some(response) = self.ready.pop_front() {
                self.charge.take_if(|_| self.ready.is_empty());
                return Ok(response);
            }
            self.charge = None;
            match poll_fn(|context| self.poll_input(context)).await {
                Input::Delivery(delivery) => self.deliver(delivery?),
                // Boxed, or its state would be moved for each response.
                Input::Request(request) => Box::pin(self.handle((*request)?)).await?,
                Input::AuthChanged => self.check_rights(),
                Input::MarkIsDue => self.mark(),
            }
        }
    }

    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Input> {
        if std::mem::take(&mut self.subscription_is_next)
            && let Poll::Ready(delivery) = self.subscription.poll_next(context)
        {
            return Poll::Ready(Input::Delivery(delivery));
        }
        if let Poll::Ready(input) = self.gate.poll(context, |context| self.controls.poll(context)) {
            self.subscription_is_next = true;
            return Poll::Ready(input);
        }
        self.subscription.poll_next(context).map(Input::Delivery)
    }

    fn deliver(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Changes(token, changes, charge) => {
                self.charge = Some(charge);
                if self.auth.has_changed().unwrap_or(true) {
                    self.check_rights();
                }
                self.send_events(token, changes);
            }
            Delivery::Compacted(token) => {
                if let Some(id) = self.forget(token) {
                    self.send_compacted(id);
                }
            }
            Delivery::TooLarge(token, revision) => {
                if let Some(id) = self.forget(token) {
                    self.send_too_large(id, revision);
                }
            }
            Delivery::Mark(mark) => self.send_progress(mark),
        }
    }

    fn send(&mut self, response: WatchResponse) {
        self.ready.push_back(response.into());
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<(), Status> {
        self.protection.set(true);
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await?,
            Some(RequestUnion::CancelRequest(request)) => {
                if let Some(watch_id) = self.tokens.get(&request.watch_id).copied().and_then(|token| self.forget(token))
                {
                    self.send(WatchResponse { canceled: true, ..self.response(watch_id) });
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                let progress = until_answered(|| self.client.kv_service().catch_up()).await?;
                self.asked = Some((progress.revision, FIRST_PAUSE));
                self.mark();
            }
            None => {}
        }
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        // etcd's Go client takes `no leader` as the end of all its watches.
        let progress = until_answered(|| self.client.kv_service().catch_up()).await?;
        let created = WatchResponse {
            header: self.client.header_at(progress.revision),
            created: true,
            ..WatchResponse::default()
        };
        let start = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key };
        let keys = KeyRange { start, end: request.range_end };
        let from = if request.start_revision == 0 { progress.revision + 1 } else { request.start_revision };
        // A copy, since the request may be part of a larger buffer.
        let [start, end] = [&keys.start, &keys.end].map(|key| Bytes::copy_from_slice(key));
        let need = Need::Keys(KeyAccess::Read, KeyRange { start, end });
        let refusal = match until_answered(|| self.client.authorize(need.clone())).await {
            Err(Error::Refused(Failure::Auth(failure))) => {
                let summary = || Summary { method: "Watch", key: keys.start.clone(), range_end: keys.end.clone() };
                self.client.audit_denial(&failure.into(), summary);
                Some(cancel_reason(failure))
            }
            outcome => outcome.map(|()| None)?,
        };
        let added = match request.watch_id {
            _ if refusal.is_some() => Err(refusal.unwrap_or_default()),
            _ if keys.is_empty() => Err("mvcc: watcher range is empty".to_owned()),
            _ if from < 0 => Err(format!("etcdserver: {}", Failure::Compacted)),
            _ if keys.start.len().max(keys.end.len()) > MAX_KEY_BYTES + 1 => {
                Err(format!("etcdserver: {}", Failure::KeyTooLong))
            }
            id if id != 0 && self.tokens.contains_key(&id) => {
                Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            }
            _ if from < progress.compacted => Ok(None),
            _ => self
                .subscription
                .add(&keys, from, request.prev_kv)
                .map(Some)
                .map_err(|error| format!("etcdserver: {error}")),
        };
        let token = match added {
            Ok(token) => token,
            Err(cancel_reason) => {
                self.send(WatchResponse { watch_id: NO_ID, canceled: true, cancel_reason, ..created });
                return Ok(());
            }
        };
        let id = if request.watch_id == 0 { self.new_id() } else { request.watch_id };
        self.send(WatchResponse { watch_id: id, ..created });
        let Some(token) = token else {
            self.send_compacted(id);
            return Ok(());
        };
        // This fails only on a stream without watchers.
        let lasting = self.client.lasting.admit()?;
        let wants = [FilterType::Noput, FilterType::Nodelete].map(|filter| !request.filters.contains(&filter.into()));
        let WatchCreateRequest {
            prev_kv: with_previous,
            fragment: takes_fragments,
            progress_notify: wants_progress,
            ..
        } = request;
        self.watchers.insert(
            token,
            Watcher {
                id,
                need,
                with_previous,
                wants,
                takes_fragments,
                wants_progress,
                is_quiet: true,
                _lasting: lasting,
            },
        );
        self.tokens.insert(id, token);
        Ok(())
    }

    /// Cancels the watchers whose client has lost the right to them.
    fn check_rights(&mut self) {
        let auth = self.auth.borrow_and_update().clone();
        let failure = |watcher: &Watcher| self.client.check(&auth, std::slice::from_ref(&watcher.need)).err();
        let lost: Vec<_> =
            self.watchers.iter().filter_map(|(token, watcher)| Some((*token, failure(watcher)?))).collect();
        for (token, failure) in lost {
            if let Some(id) = self.forget(token) {
                // No revision, behind which a client might resume.
                let (header, cancel_reason) = (self.client.header_at(0), cancel_reason(failure));
                self.send(WatchResponse { header, canceled: true, cancel_reason, ..self.response(id) });
            }
        }
    }

    fn new_id(&mut self) -> i64 {
        while self.tokens.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Ends a watcher, and returns its id.
    fn forget(&mut self, token: WatcherId) -> Option<i64> {
        self.subscription.remove(token);
        let id = self.watchers.remove(&token)?.id;
        self.tokens.remove(&id);
        Some(id)
    }

    fn response(&self, watch_id: i64) -> WatchResponse {
        WatchResponse { header: self.client.header(), watch_id, ..WatchResponse::default() }
    }

    fn send_compacted(&mut self, id: i64) {
        let compact_revision = self.client.kv_service().progress().compacted;
        // No revision, behind which a client might resume.
        let header = self.client.header_at(0);
        self.send(WatchResponse { header, canceled: true, compact_revision, ..self.response(id) });
    }

    /// Clients know what to do after a compaction: they read the keys anew, and watch from a later revision.
    fn send_too_large(&mut self, id: i64, revision: i64) {
        self.send(WatchResponse {
            header: self.client.header_at(0),
            canceled: true,
            compact_revision: revision + 1,
            cancel_reason: format!("etcdserver: the events of revision {revision} are too large for one response"),
            ..self.response(id)
        });
    }

    fn send_events(&mut self, token: WatcherId, mut changes: Arc<[Arc<Change>]>) {
        let Some(watcher) = self.watchers.get_mut(&token) else { return };
        let is_wanted = |change: &&Arc<Change>| watcher.wants[usize::from(change.is_delete())];
        if watcher.wants.contains(&false) {
            changes = changes.iter().filter(is_wanted).cloned().collect();
        }
        let Some(last) = changes.last() else { return };
        self.client.api.metrics.events.inc_by(changes.len() as u64);
        watcher.is_quiet = false;
        // Not the current revision: some clients resume behind that of the header.
        let header = self.client.header_at(last.current.mod_revision);
        let reply = |changes, fragment| WatchReply {
            response: WatchResponse { header, watch_id: watcher.id, fragment, ..WatchResponse::default() },
            changes,
            with_previous: watcher.with_previous,
        };
        // The first change that is in no fragment.
        let mut first = 0;
        if watcher.takes_fragments {
            let mut bytes = 0;
            for (position, change) in changes.iter().enumerate() {
                let size = Event::new(change, watcher.with_previous).length();
                if bytes > 0 && bytes + size > self.client.api.max_request_bytes {
                    self.ready.push_back(reply(changes[first..position].into(), true));
                    first = position;
                    bytes = 0;
                }
                bytes += size;
            }
        }
        self.ready.push_back(reply(if first == 0 { changes } else { changes[first..].into() }, false));
    }

    fn mark(&mut self) {
        if !std::mem::replace(&mut self.controls.is_marked, true) {
            self.subscription.mark();
        }
    }

    /// Progress at a revision says that all events up to there have been sent.
    fn send_progress(&mut self, mark: Mark) {
        let (now, header) = (Instant::now(), self.client.header_at(mark.revision));
        let progress = |watch_id| WatchResponse { header, watch_id, ..WatchResponse::default() };
        let has_reached = |token: &WatcherId| self.subscription.has_reached(*token, mark);
        if now >= self.notify_at {
            self.notify_at = now + self.client.api.progress_interval;
            for (token, watcher) in &mut self.watchers {
                if std::mem::replace(&mut watcher.is_quiet, true) && watcher.wants_progress && has_reached(token) {
                    self.ready.push_back(progress(watcher.id).into());
                }
            }
        }
        let mut next = self.notify_at;
        match self.asked.take().filter(|_| !self.watchers.is_empty()) {
            Some((revision, _)) if mark.revision >= revision && self.watchers.keys().all(has_reached) => {
                self.ready.push_back(progress(NO_ID).into());
            }
            Some((revision, pause)) => {
                (self.asked, next) = (Some((revision, (2 * pause).min(LONGEST_PAUSE))), now + pause);
            }
            None => {}
        }
        self.controls.timer.as_mut().reset(next);
        self.controls.is_marked = false;
        self.gate.open();
    }
}
