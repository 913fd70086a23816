//! The typed layer, on real nodes in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use raft_node::client::{Client, ClientConfig, Error};
use raft_node::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};
use raft_node::sessions::{Session, SessionLimits};
use raft_node::testing::{TestCluster, TestError};
use raft_node::{
    App, NodeId, Raft, Replica, ReplicaBuilder, ReplicaError, Replicated, Role, SnapshotPolicy, TlsIdentity, View,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use xtask_cluster::free_addresses;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Sum {
    sum: u64,
    /// Stands for a later version of the program, which handles `Divide(0)`.
    #[serde(skip)]
    is_mended: bool,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
    Divide(u64),
    Note(String),
    #[serde(skip_deserializing)]
    OneWay,
}

impl App for Sum {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(number) => self.sum += number,
            Command::Divide(0) if self.is_mended => {}
            Command::Divide(number) => self.sum /= number,
            Command::Note(_) | Command::OneWay => {}
        }
        self.sum
    }
}

/// An earlier version of [`Sum`].
#[derive(Default, Serialize, Deserialize)]
struct OldSum {
    sum: u64,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(u64),
}

impl App for OldSum {
    type Command = OldCommand;
    type Reply = u64;

    fn apply(&mut self, OldCommand::Add(number): OldCommand) -> u64 {
        self.sum += number;
        self.sum
    }
}

/// For nodes that a `TestCluster` cannot start.
pub(crate) struct Site {
    authority: CertificateAuthority,
    pub(crate) dir: TempDir,
    pub(crate) addresses: BTreeMap<NodeId, String>,
}

impl Site {
    pub(crate) fn new(nodes: u64) -> Self {
        let addresses = free_addresses(nodes).unwrap().into_iter().map(|(id, at)| (NodeId(id), at.to_string()));
        let authority = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        Site { authority, dir: tempfile::tempdir().unwrap(), addresses: addresses.collect() }
    }

    fn tls(&self, own: &Credentials) -> TlsIdentity {
        TlsIdentity::from_pem(&self.authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
    }

    pub(crate) fn node_tls(&self, id: u64) -> TlsIdentity {
        self.tls(&self.authority.issue_node("site", NodeId(id), DEFAULT_VALIDITY).unwrap())
    }

    pub(crate) fn client_tls(&self) -> TlsIdentity {
        self.tls(&self.authority.issue_client("site", "admin", DEFAULT_VALIDITY).unwrap())
    }

    pub(crate) fn address(&self, id: u64) -> &str {
        &self.addresses[&NodeId(id)]
    }

    /// A node among the initial `voters`, or one that joins.
    pub(crate) fn builder<A: App>(&self, app: A, id: u64, voters: &[u64]) -> ReplicaBuilder<A> {
        self.place(Replica::builder(app), id, voters)
    }

    pub(crate) fn place<A: Replicated>(
        &self,
        builder: ReplicaBuilder<A>,
        id: u64,
        voters: &[u64],
    ) -> ReplicaBuilder<A> {
        builder
            .tls(self.node_tls(id))
            .data_dir(self.dir.path().join(id.to_string()))
            .listen(self.address(id).parse().unwrap())
            .peers(voters.iter().map(|id| (NodeId(*id), self.address(*id))))
            .join(voters.is_empty())
    }
}

/// Keeps a node from standing for election.
pub(crate) fn never_leads(config: &mut raft_core::Config) {
    config.election_timeout = Duration::from_mins(10);
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, ReplicaError>, part: &str) {
    let error = outcome.unwrap_err();
    assert!(matches!(&error, ReplicaError::Refused(why) if why.contains(part)), "{error:?}");
}

pub(crate) async fn sees<A: App>(node: &Replica<A>, wanted: impl FnMut(&View) -> bool) {
    let mut events = node.events();
    let is_seen =
        tokio::time::timeout(Duration::from_mins(1), events.wait_for(wanted)).await.is_ok_and(|seen| seen.is_ok());
    assert!(is_seen, "{:?}", *events.borrow());
}

async fn voters<A: App>(node: &Replica<A>, wanted: &[u64]) {
    let wanted: Vec<NodeId> = wanted.iter().copied().map(NodeId).collect();
    sees(node, |view| view.voters == wanted && view.learners.is_empty()).await;
}

#[tokio::test]
async fn any_node_submits_reads_and_tells_what_it_knows() {
    let mut cluster = TestCluster::<Sum>::start(3).await.unwrap();
    for id in 1..=3 {
        let (node, next) = (cluster.node(NodeId(id)).unwrap(), cluster.node(NodeId(id % 3 + 1)).unwrap());
        assert_eq!(node.submit(Command::Add(1)).await, Ok(id));
        assert_eq!(next.read(|state| state.sum).await, Ok(id));
    }
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    sees(&leader, |view| view.role == Role::Leader && view.leader == Some(leader.id())).await;
    let raw = leader.raft().propose("no command").await.unwrap();
    assert!(raw.reply.starts_with(b"ignored"), "{raw:?}");
    let (index, _) = leader.submit_with_index(Command::Add(7)).await.unwrap();
    follower.wait_applied(index).await.unwrap();
    assert_eq!(follower.read_stale(|state| state.sum), Ok(10));

    assert_refused(follower.submit(Command::OneWay).await, "cannot be decoded again");
    for node in [&leader, &follower] {
        assert_refused(node.submit(Command::Note("x".repeat(9 << 20))).await, "over the limit");
    }

    cluster.crash(leader.id()).await.unwrap();
    assert_ne!(follower.ready().await.unwrap(), leader.id(), "it does not name the node that has crashed");
    assert_eq!(leader.submit(Command::Add(1)).await, Err(ReplicaError::Stopped));
    assert_eq!(leader.read(|state| state.sum).await, Err(ReplicaError::Stopped));
    assert_eq!(leader.wait_applied(raft_node::LogIndex(1000)).await, Err(ReplicaError::Stopped));
    cluster.restart(leader.id()).await.unwrap();
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn a_borrowed_view_holds_up_no_command() {
    let cluster = TestCluster::<Sum>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    let mut events = node.events();
    let view = events.wait_for(|view| view.role == Role::Leader).await.unwrap();
    let (mut index, before) = (view.applied, view.applied);
    for _ in 0..3 {
        index = node.submit_with_index(Command::Add(1)).await.unwrap().0;
        node.wait_applied(index).await.unwrap();
    }
    assert_eq!(view.applied, before);
    drop(view);
    sees(&node, |view| view.applied == index).await;
    node.shutdown().await.unwrap();
    assert!(events.wait_for(|_| false).await.is_err(), "the channel closes");
}

#[tokio::test]
async fn a_learner_serves_and_is_promoted_later() {
    let mut cluster = TestCluster::<Sum>::start(1).await.unwrap();
    let (first, (id, address)) = (cluster.leader().await.unwrap(), cluster.start_spare().await.unwrap());
    for _ in 0..2 {
        first.add_learner(id, &address).await.unwrap();
    }
    assert_eq!(cluster.node(id).unwrap().submit(Command::Add(2)).await, Ok(2));
    let learner = cluster.wipe(id).await.unwrap();
    sees(&learner, |view| view.learners == [id]).await;
    assert_eq!(learner.read(|state| state.sum).await, Ok(2));
    first.add_voter(id, &address).await.unwrap();
    voters(&learner, &[1, 2]).await;
    assert_refused(first.add_learner(id, &address).await, "is a voter already");
}

#[tokio::test]
async fn without_a_majority_a_call_ends_and_says_why() {
    let site = Site::new(3);
    let node = site.builder(Sum::default(), 1, &[1, 2, 3]).timeout(Duration::from_millis(300)).start().await.unwrap();
    let outcome = node.submit(Command::Add(1)).await;
    assert!(matches!(&outcome, Err(ReplicaError::Unavailable(why)) if why.contains("no leader")), "{outcome:?}");
    assert!(matches!(node.ready().await, Err(ReplicaError::Unavailable(_))));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn members_are_added_replaced_and_removed_at_a_follower() {
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() };
    let builder = move |_| Replica::builder(Sum::default()).snapshot_policy(policy.clone());
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    let first = cluster.leader().await.unwrap();
    first.submit(Command::Add(5)).await.unwrap();
    first.raft().snapshot().await.unwrap();
    let first = cluster.restart(first.id()).await.unwrap();
    assert_eq!(first.read(|state| state.sum).await, Ok(5));
    assert_eq!(first.events().borrow().restores, 1);

    let (two, at_two) = cluster.start_spare().await.unwrap();
    let adder = first.clone();
    tokio::spawn(async move { adder.add_voter(two, &at_two).await }).await.unwrap().unwrap();
    let (second, (three, at_three)) = (cluster.node(two).unwrap(), cluster.start_spare().await.unwrap());
    assert_refused(second.add_voter(three, "http://nowhere").await, "the address `http://nowhere` of node 3");
    assert_refused(second.replace_member(NodeId(9), three, &at_three).await, "node 9 is no member");
    for _ in 0..2 {
        second.add_voter(three, &at_three).await.unwrap();
    }
    voters(&second, &[1, 2, 3]).await;

    // The nodes that were added can elect a leader.
    cluster.crash(first.id()).await.unwrap();
    assert_eq!(second.submit(Command::Add(1)).await, Ok(6));
    let (four, at_four) = cluster.start_spare().await.unwrap();
    for _ in 0..2 {
        cluster.follower().await.unwrap().replace_member(first.id(), four, &at_four).await.unwrap();
    }
    voters(&second, &[2, 3, 4]).await;

    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    for _ in 0..2 {
        follower.remove_member(leader.id()).await.unwrap();
    }
    voters(&follower, &(2..=4).filter(|id| *id != leader.id().0).collect::<Vec<_>>()).await;
    assert_eq!(follower.submit(Command::Add(1)).await, Ok(7));
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn a_node_that_has_lost_its_disk_is_replaced_and_one_with_a_log_of_its_own_is_refused() {
    let site = Site::new(4);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(site.builder(Sum::default(), id, &[1, 2, 3]).start().await.unwrap());
    }
    nodes[2].submit(Command::Add(4)).await.unwrap();
    nodes.pop().unwrap().shutdown().await.unwrap();
    std::fs::remove_dir_all(site.dir.path().join("3")).unwrap();
    nodes.push(site.builder(Sum::default(), 3, &[]).start().await.unwrap());
    assert_refused(nodes[0].add_voter(NodeId(3), site.address(3)).await, "replace_member");
    nodes[0].replace_member(NodeId(3), NodeId(3), site.address(3)).await.unwrap();
    assert_eq!(nodes[2].submit(Command::Add(1)).await, Ok(5));

    nodes.push(site.builder(Sum::default(), 4, &[4]).start().await.unwrap());
    assert_refused(nodes[0].add_voter(NodeId(4), site.address(4)).await, "was not started to join");
    assert_refused(nodes[0].replace_member(NodeId(1), NodeId(1), site.address(4)).await, "cannot replace itself");
    voters(&nodes[0], &[1, 2, 3]).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_replica_that_stops_just_after_a_third_voter_has_come_can_be_repaired() {
    let site = Site::new(3);
    let builder = |id| site.builder(Sum::default(), id, &[1, 2, 3]);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(Replica::start_with_repair(|| builder(id)).await.unwrap());
    }
    nodes[0].remove_member(NodeId(3)).await.unwrap();
    nodes[2].shutdown().await.unwrap();
    std::fs::remove_dir_all(site.dir.path().join("3")).unwrap();
    nodes[2] = Replica::start_with_repair(|| builder(3).join(true)).await.unwrap();
    // Node 2 takes note that it is needed.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    nodes[0].add_voter(NodeId(3), site.address(3)).await.unwrap();
    nodes[1].read(|_| ()).await.unwrap();
    nodes[1].shutdown().await.unwrap();
    raft_node::Damage::record(&site.dir.path().join("2"), "a bad block");
    nodes[1] = Replica::start_with_repair(|| builder(2)).await.unwrap();
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_damaged_replica_is_rebuilt_if_its_program_wants_that() {
    let site = Site::new(3);
    let builder = |id| site.builder(Sum::default(), id, &[1, 2, 3]);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        // Nobody has thought of a repair yet.
        nodes.push(builder(id).start().await.unwrap());
    }
    let (damaged, dir) = (nodes.pop().unwrap(), site.dir.path().join("3"));
    assert_eq!(damaged.submit(Command::Add(5)).await, Ok(5));
    crate::groups::sleep::eventually("it has a record", async || dir.join("member").exists().then_some(())).await;
    damaged.shutdown().await.unwrap();
    std::fs::remove_file(crate::damage::largest(&dir.join("log"), "MANIFEST")).unwrap();
    assert!(builder(3).start().await.unwrap_err().is_damage());

    let rebuilt = Replica::start_with_repair(|| builder(3)).await.unwrap();
    let votes = async || {
        let status = rebuilt.raft().status().await.ok()?;
        (status.identity != 0
            && status.membership.is_voter(NodeId(3))
            && status.membership.identity(NodeId(3)) == status.identity)
            .then_some(())
    };
    crate::groups::sleep::eventually("it votes again", votes).await;
    assert_eq!(rebuilt.submit(Command::Add(1)).await, Ok(6));
    assert!(dir.join("set-aside-1/log").exists());
    for node in nodes.iter().chain([&rebuilt]) {
        node.shutdown().await.unwrap();
    }
}

/// A node from `Raft::builder` takes no forwarded requests.
#[tokio::test]
async fn a_leader_that_takes_no_forwarded_requests_is_named() {
    let site = Site::new(2);
    let machine = raft_node::sessions::Once::new(crate::guest::Forgetful::default());
    let builder = Raft::builder(machine).identity(NodeId(1), "site").tls(site.node_tls(1));
    let builder = builder.data_dir(site.dir.path().join("1")).listen(site.address(1).parse().unwrap());
    let old = builder.peers(site.addresses.clone()).start().await.unwrap();
    let new = site.builder(Sum::default(), 2, &[1, 2]).metrics("127.0.0.1:0".parse().unwrap());
    let new = new.tune(never_leads).start().await.unwrap();
    assert_refused(
        new.submit(Command::Add(1)).await,
        "node 1 takes no requests from other nodes: it was not started as a `Replica`",
    );
    assert_eq!(new.read(|state| state.sum).await, Ok(0));
    let is_unhealthy = async || {
        let health = crate::replica_operations::get(new.metrics_address().unwrap(), "/health").await;
        health.contains("it cannot forward writes to its leader: node 1 takes no requests").then_some(())
    };
    crate::groups::sleep::eventually("its health says so", is_unhealthy).await;
    new.shutdown().await.unwrap();
    old.shutdown();
    old.stopped().await.unwrap();
}

#[tokio::test]
async fn an_older_program_refuses_a_new_command_as_the_leader_and_stops_as_a_follower() {
    let site = Site::new(2);
    let old = site.builder(OldSum::default(), 1, &[1]).start().await.unwrap();
    let new = site.builder(Sum::default(), 2, &[]).start().await.unwrap();
    old.add_voter(new.id(), site.address(2)).await.unwrap();
    assert_eq!(new.submit(Command::Add(8)).await, Ok(8));
    old.shutdown().await.unwrap();
    new.shutdown().await.unwrap();

    let old = site.builder(OldSum::default(), 1, &[1]).start().await.unwrap();
    let new = site.builder(Sum::default(), 2, &[]).tune(never_leads).start().await.unwrap();
    assert_refused(new.submit(Command::Divide(2)).await, "cannot decode the command: unknown variant `Divide`");
    new.shutdown().await.unwrap();
    old.shutdown().await.unwrap();

    let old = site.builder(OldSum::default(), 1, &[1]).tune(never_leads).start().await.unwrap();
    let new = site.builder(Sum::default(), 2, &[]).start().await.unwrap();
    let submitted = tokio::spawn({
        let new = new.clone();
        async move { new.submit(Command::Divide(2)).await }
    });
    let failure = old.stopped().await.unwrap_err().to_string();
    assert!(failure.contains("cannot be decoded: unknown variant `Divide`"), "{failure}");
    let upgraded = site.builder(Sum::default(), 1, &[1]).start().await.unwrap();
    assert_eq!(submitted.await.unwrap(), Ok(4));
    assert_eq!(upgraded.read(|state| state.sum).await, Ok(4));
    new.shutdown().await.unwrap();
    upgraded.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_command_that_panics_is_named_and_a_mended_program_loses_nothing() {
    let site = Site::new(1);
    let node = site.builder(Sum::default(), 1, &[1]).start().await.unwrap();
    let (index, _) = node.submit_with_index(Command::Add(3)).await.unwrap();
    assert!(node.submit(Command::Divide(0)).await.unwrap_err().may_have_effect());
    let failure = node.stopped().await.unwrap_err().to_string();
    let named = format!("the command at index {} has panicked: attempt to divide by zero", index.0 + 1);
    assert!(failure.contains(&named) && failure.contains("whose `apply` handles"), "{failure}");
    assert_eq!(node.read_stale(|state| state.sum), Err(ReplicaError::Stopped));

    let node = site.builder(Sum { sum: 0, is_mended: true }, 1, &[1]).start().await.unwrap();
    assert_eq!(node.read(|state| state.sum).await, Ok(3));
    node.shutdown().await.unwrap();
}

/// Counts commands, and lets a test hold one up after it is committed.
#[derive(Serialize, Deserialize)]
struct Held {
    count: u64,
    #[serde(skip)]
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    is_closed: AtomicBool,
    was_reached: AtomicBool,
}

impl App for Held {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): ()) -> u64 {
        while self.gate.is_closed.load(SeqCst) {
            self.gate.was_reached.store(true, SeqCst);
            std::thread::sleep(Duration::from_millis(1));
        }
        self.count += 1;
        self.count
    }
}

/// Submits a command at a follower that does not get the reply, and is cut off until `meanwhile` is done.
async fn with_a_lost_reply(
    cluster: &TestCluster<Held>,
    gate: &Gate,
    meanwhile: impl AsyncFnOnce(&Raft),
) -> Result<u64, ReplicaError> {
    let follower = cluster.follower().await.unwrap();
    gate.was_reached.store(false, SeqCst);
    gate.is_closed.store(true, SeqCst);
    let lose = async {
        while !gate.was_reached.load(SeqCst) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.isolate(follower.id());
        gate.is_closed.store(false, SeqCst);
        sees(&follower, |view| view.leader.is_none()).await;
        meanwhile(cluster.leader().await.unwrap().raft()).await;
        cluster.reconnect(follower.id());
    };
    let both = async { tokio::join!(follower.submit(()), lose).0 };
    tokio::time::timeout(Duration::from_mins(4), both).await.expect("the command is committed")
}

#[tokio::test]
async fn a_command_whose_reply_is_lost_is_applied_once_also_if_its_session_expires() {
    let gate = Arc::new(Gate::default());
    let shared = gate.clone();
    let builder = move |_| Replica::builder(Held { count: 0, gate: shared.clone() }).timeout(Duration::from_mins(3));
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    assert_eq!(with_a_lost_reply(&cluster, &gate, async |_| {}).await, Ok(1));
    for id in 1..=3 {
        assert_eq!(cluster.node(NodeId(id)).unwrap().submit(()).await, Ok(1 + id));
    }
    for id in 1..=3 {
        assert_eq!(cluster.node(NodeId(id)).unwrap().read(|state| state.count).await, Ok(4));
    }

    let expire = async |leader: &Raft| {
        let mut others = tokio::task::JoinSet::new();
        for _ in 0..SessionLimits::default().sessions {
            let leader = leader.clone();
            others.spawn(async move { Session::open(&leader).await.unwrap() });
        }
        others.join_all().await;
    };
    let outcome = with_a_lost_reply(&cluster, &gate, expire).await;
    assert!(matches!(&outcome, Err(ReplicaError::OutcomeUnknown(why)) if why.contains("expired")), "{outcome:?}");
    // The other nodes find their idle sessions expired, and open new ones.
    for id in 1..=3 {
        assert_eq!(cluster.node(NodeId(id)).unwrap().submit(()).await, Ok(5 + id));
    }
}

#[tokio::test]
async fn only_members_write_and_a_client_needs_a_certificate_of_its_own() {
    let site = Site::new(1);
    let node = site.builder(Sum::default(), 1, &[1]).start().await.unwrap();
    node.ready().await.unwrap();
    let client = |tls| {
        let mut config = ClientConfig::new(site.addresses.clone(), tls);
        config.timeout = Duration::from_secs(30);
        Client::new(config)
    };
    assert!(matches!(client(site.node_tls(1)), Err(Error::Config(why)) if why.contains("needs a client's")));
    let admin = client(site.client_tls()).unwrap();
    assert_eq!(admin.status(node.id()).await.unwrap().role, "leader");
    assert!(matches!(admin.put(b"key", b"value").await, Err(Error::BadRequest(why)) if why.contains("`Replica`")));

    let stranger =
        raft_node_client::Dialler::new(raft_net::NetSettings::default(), site.node_tls(7)).forwarder().unwrap();
    stranger.locate(node.id(), site.address(1).to_owned());
    let write = raft_node::client::protocol::Request::Write { group: node.raft().group(), command: "x".into() };
    let response = stranger.ask(node.id(), &write, tokio::time::Instant::now() + Duration::from_secs(30)).await;
    assert_eq!(format!("{response:?}"), r#"Ok(BadRequest("node 7 is no member"))"#);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn wrong_settings_are_named_and_tunings_add_up() {
    let site = Site::new(2);
    let builder = || site.builder(Sum::default(), 1, &[1]);
    for (builder, part) in [
        (Replica::builder(Sum::default()), "`tls` must be set"),
        (builder().tls(site.client_tls()), "a node needs a node's"),
        (site.builder(Sum::default(), 1, &[2]), "node 1 is not among its `peers`"),
        (builder().peers([(NodeId(2), "no-port")]), "the address `no-port` of node 2"),
    ] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
    let tuned = builder().tune(|config| config.election_timeout = Duration::from_secs(1));
    let node = tuned.tune(|config| config.election_timeout *= 2).start().await.unwrap();
    assert_eq!(node.raft().status().await.unwrap().election_timeout, Duration::from_secs(2));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_test_cluster_finds_states_that_differ_and_snapshots_that_lose_something() {
    let sums = |id: NodeId| Replica::builder(Sum { sum: id.0, is_mended: false });
    let outcome = TestCluster::start_with(2, sums).await.unwrap().compare().await;
    assert!(matches!(outcome, Err(TestError::Differs(..))), "{outcome:?}");
    let unsaved = |_| Replica::builder(Sum { sum: 0, is_mended: true });
    let outcome = TestCluster::start_with(1, unsaved).await.unwrap().compare().await;
    assert!(matches!(outcome, Err(TestError::Snapshot(_))), "{outcome:?}");
}
