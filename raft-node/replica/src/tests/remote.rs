//! Clients that are no members: exactly once, their rights, and what they cannot do with bytes of their own making.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_node_api::protocol::{BackupPiece, MemberChange};
use raft_node_api::sessions::{Answer, Envelope, Refused};
use raft_node_client::{Client, Consistency, Error};
use raft_node_remote::wire::{self, Place, Submission};
use raft_node_remote::{Remote, RemoteOptions};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{HOUR, POLL_INTERVAL, soon};
use crate::app::App;
use crate::error::ReplicaError;
use crate::format::{self, Entry};
use crate::handle::Replica;
use crate::rights::{Admin, Call, Queries};
use crate::stamp;
use crate::testing::TestCluster;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Counter<const USES_TIME: bool = false> {
    sum: u64,
    now: Duration,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add { more: u64 },
    Seconds,
    Needs(u32),
    Reset,
    Not(Box<Command>),
    Notes(Vec<Note>),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Note {
    author: String,
    subject: String,
}

const ONE: Command = Command::Add { more: 1 };

#[derive(Serialize, Deserialize)]
enum Query {
    Sum,
    Secret,
    Panic,
}

impl<const USES_TIME: bool> App for Counter<USES_TIME> {
    type Command = Command;
    type Reply = u64;
    const VERSION: u32 = 1;
    const USES_TIME: bool = USES_TIME;

    fn needs(command: &Command) -> u32 {
        if let Command::Needs(version) = command { *version } else { 0 }
    }

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add { more } => self.sum += more,
            Command::Seconds => return self.now.as_secs(),
            Command::Reset => self.sum = 0,
            Command::Needs(_) | Command::Not(_) | Command::Notes(_) => {}
        }
        self.sum
    }

    fn advance_time(&mut self, now: Duration) {
        self.now = now;
    }
}

impl<const USES_TIME: bool> Queries for Counter<USES_TIME> {
    type Query = Query;
    type Answer = u64;

    fn query(&self, query: Query) -> u64 {
        assert!(!matches!(query, Query::Panic), "the sum is {}", self.sum);
        self.sum
    }
}

type CounterRemote = Remote<Command, u64, Query, u64>;

fn rights(name: &str, call: &Call<'_, Command, Query>) -> bool {
    match (name, call) {
        ("panic", _) => panic!("no rule for this name"),
        ("root", _) | ("janitor", Call::Admin(Admin::Snapshot)) => true,
        (_, Call::Submit(Command::Reset) | Call::Query(Query::Secret)) | ("reader", Call::Submit(_)) => false,
        (_, call) => matches!(call, Call::Submit(_) | Call::Query(_)),
    }
}

async fn cluster<const USES_TIME: bool>() -> TestCluster<Counter<USES_TIME>> {
    let test_thread = std::thread::current().id();
    let builder = move |_| {
        Replica::builder(Counter::default()).timeout(Duration::from_mins(1)).serve_clients(move |name, call| {
            assert_eq!(std::thread::current().id(), test_thread, "the closure runs on the application's runtime");
            rights(name, &call)
        })
    };
    TestCluster::start_with(3, builder).await.unwrap()
}

async fn remote<const USES_TIME: bool>(cluster: &TestCluster<Counter<USES_TIME>>, name: &str) -> CounterRemote {
    cluster.remote_with(name, RemoteOptions::default().timeout(Duration::from_mins(2))).await.unwrap()
}

async fn until(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, ReplicaError>, cause: &str) {
    match outcome {
        Err(ReplicaError::Refused(why)) => assert!(why.contains(cause), "{why}"),
        other => panic!("not refused with `{cause}`: {other:?}"),
    }
}

/// Repeats a command that the node refuses, if a busy machine has made the client doubt an earlier attempt.
async fn refusal(remote: &CounterRemote, command: impl Fn() -> Command) -> Result<u64, ReplicaError> {
    loop {
        match remote.submit(command()).await {
            Err(ReplicaError::OutcomeUnknown(_)) => {}
            outcome => return outcome,
        }
    }
}

/// The node's refusal of a raw write.
async fn refusal_of(client: &Client, body: impl Into<Bytes>) -> String {
    match client.write_harmless(body.into(), client.deadline()).await {
        Err(Error::BadRequest(why)) => why,
        other => panic!("not refused: {other:?}"),
    }
}

/// Repeats an administrative call until its outcome is known, which must be that the closure has denied it.
async fn assert_denied<T: std::fmt::Debug>(call: impl AsyncFn() -> Result<T, Error>) {
    loop {
        match call().await {
            Err(Error::OutcomeUnknown { .. } | Error::Timeout { .. }) => {}
            Err(Error::BadRequest(why)) if why.contains("may not") => return,
            other => panic!("not denied: {other:?}"),
        }
    }
}

/// A certificate for the client `web` that the nodes do not accept.
fn of_another_authority() -> TlsIdentity {
    let authority = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
    let own = authority.issue_client("test", "web", DEFAULT_VALIDITY).unwrap();
    TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
}

fn encoded(command: &Command) -> Vec<u8> {
    format::encode(format::COMMAND, command).unwrap()
}

async fn send(client: &Client, place: Option<Place>, command: &[u8]) -> Bytes {
    loop {
        match client.write_harmless(Submission { place, command }.encode(), client.deadline()).await {
            Err(Error::ChangeRefused { later: true, .. }) => sleep(POLL_INTERVAL).await,
            outcome => return outcome.unwrap(),
        }
    }
}

async fn open_session(client: &Client) -> u64 {
    let Some(Answer::Opened { session }) = Answer::decode(&send(client, None, &encoded(&ONE)).await) else { panic!() };
    session
}

#[tokio::test]
async fn a_remote_counts_exactly_while_leaders_crash_and_its_connections_are_cut() {
    let mut cluster = cluster::<true>().await;
    let counter = remote(&cluster, "web").await;
    let (is_done, mut tasks) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for _ in 0..16 {
        let (counter, is_done) = (counter.clone(), is_done.clone());
        tasks.spawn(async move {
            let mut replies = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                replies.push(counter.submit(ONE).await.unwrap());
            }
            replies
        });
    }
    let progress = async || {
        let begin = counter.query(Query::Sum).await.unwrap();
        while counter.query(Query::Sum).await.unwrap() < begin + 100 {
            sleep(POLL_INTERVAL).await;
        }
    };
    for _ in 0..2 {
        soon(progress()).await;
        let leader = cluster.leader().await.unwrap().id();
        cluster.crash(leader).await.unwrap();
        soon(progress()).await;
        cluster.restart(leader).await.unwrap();
        // The cut has to meet a command that was sent.
        let repeated = counter.client().repeated();
        while counter.client().repeated() == repeated {
            soon(progress()).await;
            cluster.isolate_remote(&counter);
            sleep(Duration::from_secs(1)).await;
            cluster.reconnect_remote(&counter);
        }
    }
    is_done.store(true, Ordering::Relaxed);
    let mut replies: Vec<u64> = tasks.join_all().await.concat();
    replies.sort_unstable();
    assert!(replies.iter().copied().eq(1..=replies.len() as u64), "a command was lost, or applied twice");
    assert_eq!(counter.query(Query::Sum).await, Ok(replies.len() as u64));
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn the_closure_decides_each_call_and_a_panic_stops_no_node() {
    let cluster = cluster::<false>().await;
    let (web, root) = (remote(&cluster, "web").await, remote(&cluster, "root").await);
    let (index, sum) = web.submit_with_index(Command::Add { more: 7 }).await.unwrap();
    assert_refused(refusal(&web, || Command::Reset).await, "client `web` may not submit");
    assert_refused(web.query(Query::Secret).await, "client `web` may not ask");
    assert_refused(web.query_stale(Query::Secret).await, "client `web` may not ask");
    assert_eq!(web.query(Query::Panic).await, Err(ReplicaError::Refused("the query has panicked".to_owned())));
    let (reader, panic) = (remote(&cluster, "reader").await, remote(&cluster, "panic").await);
    assert_refused(reader.submit(ONE).await, "client `reader` may not submit");
    assert_refused(panic.submit(ONE).await, "has panicked");
    assert_refused(panic.query(Query::Sum).await, "has panicked");
    let (read_at, answer) = reader.query_with_index(Query::Sum).await.unwrap();
    assert!(read_at >= index);
    assert_eq!((sum, answer), (7, 7));
    assert_eq!(root.submit(Command::Reset).await, Ok(0));

    let janitor = remote(&cluster, "janitor").await.client();
    let removal = MemberChange { removed: vec![NodeId(3)], forced: true, ..MemberChange::default() };
    for client in [web.client(), janitor.clone()] {
        assert_denied(async || client.change_membership(removal.clone()).await).await;
        assert_denied(async || client.transfer_leadership(None).await).await;
        assert!(refusal_of(&client, Entry::checksum(1)).await.contains("may not ask for checksums"));
    }
    assert_denied(async || web.client().snapshot(NodeId(1), HOUR).await).await;
    cluster.node(NodeId(1)).unwrap().ready().await.unwrap();
    // On a busy machine, the node may not be reached at once.
    soon(async { while !janitor.snapshot(NodeId(1), HOUR).await.is_ok_and(|last| last > index.0) {} }).await;
    root.client().write_harmless(Entry::checksum(1), root.client().deadline()).await.unwrap();
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn by_default_no_remote_is_served_and_a_wrong_certificate_is_told_at_once() {
    let cluster = TestCluster::<Counter>::start(3).await.unwrap();
    let web = remote(&cluster, "web").await;
    assert_refused(web.submit(ONE).await, "serve_clients");
    assert_refused(web.query_stale(Query::Sum).await, "serve_clients");

    let address = cluster.leader().await.unwrap().raft().address().unwrap().to_string();
    assert_refused(CounterRemote::connect([&address], of_another_authority()).await, &address);
    assert_refused(CounterRemote::connect(["no-port"], cluster.client_tls("web").unwrap()).await, "host:port");
}

#[tokio::test]
async fn by_default_only_admin_administers() {
    let cluster = TestCluster::<Counter>::start(3).await.unwrap();
    let web = remote(&cluster, "web").await.client();
    let removal = MemberChange { removed: vec![NodeId(3)], forced: true, ..MemberChange::default() };
    assert_denied(async || web.change_membership(removal.clone()).await).await;
    assert_denied(async || web.transfer_leadership(None).await).await;
    assert_denied(async || web.snapshot(NodeId(1), HOUR).await).await;
    assert_denied(async || web.write(Entry::checksum(1)).await).await;

    let admin = remote(&cluster, "admin").await.client();
    admin.write_harmless(Entry::checksum(1), admin.deadline()).await.unwrap();
    soon(async { while admin.snapshot(NodeId(1), HOUR).await.is_err() {} }).await;
}

#[tokio::test]
async fn no_client_gets_a_backup() {
    for serves_clients in [false, true] {
        let builder = move |_| {
            let builder = Replica::builder(Counter::<false>::default());
            if serves_clients { builder.serve_clients(|_, _| true) } else { builder }
        };
        let cluster = TestCluster::start_with(1, builder).await.unwrap();
        let client = remote(&cluster, "root").await.client();
        let piece = client.backup_piece(NodeId(1), BackupPiece::first(1, true), Duration::from_mins(1)).await;
        assert!(matches!(&piece, Err(Error::BadRequest(why)) if why.contains("sends no backups")), "{piece:?}");
    }
}

#[tokio::test]
async fn a_remote_puts_only_its_own_well_formed_commands_into_the_log() {
    let cluster = cluster::<true>().await;
    let (web, other) = (remote(&cluster, "web").await.client(), remote(&cluster, "other").await.client());
    let session = open_session(&web).await;
    let place = Some(Place { session, serial: 5 });
    let first = send(&web, place, &encoded(&ONE)).await;

    let deep = [&format::COMMAND[..], &b"\x81\xa3Not".repeat(50_000), b"\xa5Reset"].concat();
    let long_name = [&format::COMMAND[..], b"\xda\xff\xff", &vec![b'x'; 0xffff]].concat();
    let forged: [Bytes; 8] = [
        stamp::stamped(Duration::MAX, &encoded(&ONE)),
        stamp::stamped(Duration::MAX, &format::TICK),
        Entry::require_version(9),
        Envelope::End { session }.encode(),
        Envelope::Open.encode(),
        [&encoded(&ONE)[..], b"x"].concat().into(),
        deep.into(),
        long_name.into(),
    ];
    for bytes in forged {
        assert!(refusal_of(&web, bytes.clone()).await.contains("this node is a `Replica`"));
        let why = refusal_of(&web, Submission { place, command: &bytes }.encode()).await;
        assert!(why.contains("cannot be decoded") && why.len() <= 1000, "{why}");
    }
    let high = Submission { place: Some(Place { session, serial: u64::MAX }), command: &encoded(&ONE) }.encode();
    assert!(refusal_of(&web, high).await.contains("serial number"));
    let no_query = web.read([&wire::QUERY[..], b"\xc1"].concat().into(), Consistency::Stale).await;
    assert!(matches!(no_query, Err(Error::ChangeRefused { later: false, why }) if why.contains("cannot be decoded")));

    // The second leader knows the owner only from the state.
    for _ in 0..2 {
        for serial in [5, 6] {
            let answer = send(&other, Some(Place { session, serial }), &encoded(&ONE)).await;
            assert_eq!(Answer::decode(&answer), Some(Answer::Refused(Refused::SessionExpired)));
        }
        assert_eq!(send(&web, place, &encoded(&ONE)).await, first);
        super::make_leader(&cluster, cluster.follower().await.unwrap().id()).await;
    }
    assert_eq!(cluster.leader().await.unwrap().read(|counter| counter.sum).await, Ok(1));
    cluster.compare().await.unwrap();
}

#[test]
fn a_command_that_names_its_fields_by_position_is_encoded_anew() {
    let by_position = [&format::COMMAND[..], b"\x81\x00\x91\x01"].concat();
    assert_eq!(crate::clients::normalise::<Counter>(&by_position), Ok((ONE, encoded(&ONE))));
}

#[test]
fn a_command_gets_the_fields_that_it_leaves_out_unless_it_grows_too_much() {
    let normalise = |empty_notes: u16| {
        let list = [&b"\xdc"[..], &empty_notes.to_be_bytes(), &vec![0x80; empty_notes.into()]].concat();
        crate::clients::normalise::<Counter>(&[&format::COMMAND[..], b"\x81\xa5Notes", &list].concat())
    };
    assert_eq!(normalise(1).unwrap().1, encoded(&Command::Notes(vec![Note::default()])));
    assert_refused(normalise(1000).map(drop), "more than");
}

#[tokio::test]
async fn a_client_that_opens_sessions_without_end_is_held_back_alone() {
    let cluster = cluster::<false>().await;
    let (flooding, web) = (remote(&cluster, "flood").await.client(), remote(&cluster, "web").await);
    let open = Submission { place: None, command: &encoded(&ONE) }.encode();
    let is_held_back = |outcome: &Result<Bytes, Error>| {
        outcome.as_ref().is_err_and(|error| error.to_string().contains("too many sessions"))
    };
    let burst = || join_all((0..6000).map(|_| flooding.write_harmless(open.clone(), flooding.deadline())));
    soon(async { while !burst().await.iter().any(is_held_back) {} }).await;
    assert_eq!(web.submit(ONE).await, Ok(1));
}

#[tokio::test]
async fn a_remote_command_waits_for_versions_and_gets_the_agreed_time() {
    let mut cluster = cluster::<true>().await;
    let web = remote(&cluster, "web").await;
    let before = web.submit(Command::Seconds).await.unwrap();
    assert!(before.abs_diff(super::system_time().as_secs()) < 600);
    cluster.advance_time(HOUR).await.unwrap();
    assert!(web.submit(Command::Seconds).await.unwrap() >= before + HOUR.as_secs());

    assert_refused(refusal(&web, || Command::Needs(2)).await, "needs version 2 on all members");
    // On a busy machine, a member may not tell its version in time.
    soon(async { while web.submit(Command::Needs(1)).await.is_err() {} }).await;
    let leader = cluster.leader().await.unwrap();
    leader.ready().await.unwrap();
    until(|| leader.node.shared.events.required_version() == 1).await;
}

#[tokio::test]
async fn a_remote_finds_the_members_from_one_address_and_follows_them() {
    let mut cluster = cluster::<false>().await;
    let first = cluster.node(NodeId(1)).unwrap();
    first.ready().await.unwrap();
    let address = first.raft().addresses().borrow()[&NodeId(1)].clone();
    let web = CounterRemote::connect([address], cluster.client_tls("web").unwrap()).await.unwrap();
    assert_eq!(web.client().nodes(), [1, 2, 3].map(NodeId));

    let (spare, address) = cluster.start_spare().await.unwrap();
    let direct = remote(&cluster, "web").await.client();
    until(|| direct.nodes().contains(&spare)).await;
    let sum = format::encode(wire::QUERY, &Query::Sum).unwrap();
    let stale = direct.with_timeout(Duration::from_secs(1)).read_at(spare, sum.into(), Consistency::Stale).await;
    assert!(stale.is_err(), "a node that is no member has answered from its empty state");

    first.add_voter(spare, &address).await.unwrap();
    until(|| web.client().nodes().contains(&spare)).await;
    cluster.crash(NodeId(1)).await.unwrap();
    assert_eq!(web.submit(ONE).await, Ok(1));
}

#[tokio::test]
async fn a_remote_makes_new_connections_with_its_renewed_certificate() {
    let builder = |_| Replica::builder(Counter::<false>::default()).serve_clients(|_, _| true);
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    let web = remote(&cluster, "web").await;
    assert_eq!(web.submit(ONE).await, Ok(1));
    assert_refused(web.renew_tls(&cluster.client_tls("root").unwrap()), "the new certificate is for");

    web.clone().renew_tls(&of_another_authority()).unwrap();
    cluster.restart(NodeId(1)).await.unwrap();
    let impatient = web.client().with_timeout(Duration::from_secs(2));
    let is_refused =
        async || impatient.status(NodeId(1)).await.is_err_and(|why| why.to_string().contains("certificate"));
    soon(async {
        while !is_refused().await {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    web.renew_tls(&cluster.client_tls("web").unwrap()).unwrap();
    assert_eq!(web.submit(ONE).await, Ok(2));
}

#[tokio::test]
async fn a_remote_works_over_tcp() {
    let builder = |_| Replica::builder(Counter::<false>::default()).tcp(true).serve_clients(|_, _| true);
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    // The relays of the test cluster carry only UDP.
    let addresses = (1..=3).map(|id| cluster.node(NodeId(id)).unwrap().raft().address().unwrap().to_string());
    let options = RemoteOptions::default().tcp_at_once(true);
    let web = CounterRemote::connect_with(addresses, cluster.client_tls("web").unwrap(), options).await.unwrap();
    assert_eq!((web.submit(ONE).await, web.query(Query::Sum).await), (Ok(1), Ok(1)));
}
