//! The job queue of `docs/library/tutorial.md`. Its processes are
//! `queue node ID ADDRESS...` and `queue worker NAME ADDRESS...`.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::time::Duration;

use raft_node::{App, Call, Leadership, NodeId, Queries, Remote, Replica, ReplicaBuilder, ReplicaError, TlsIdentity};
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    now: Duration,
    added: u64,
    waiting: VecDeque<Job>,
    idle_workers: BTreeSet<String>,
    /// The jobs that were handed out, each with its deadline. The earliest comes first.
    running: VecDeque<(Duration, Job)>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Job {
    number: u64,
    text: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Add { text: String },
    Ask { worker: String },
    HandOut { worker: String },
    Finish { number: u64 },
}

impl App for Queue {
    type Command = Command;
    type Reply = Option<Job>;
    const USES_TIME: bool = true;

    fn apply(&mut self, command: Command) -> Option<Job> {
        match command {
            Command::Add { text } => {
                self.added += 1;
                self.waiting.push_back(Job { number: self.added, text });
                self.waiting.back().cloned()
            }
            Command::Ask { worker } => {
                self.idle_workers.insert(worker);
                None
            }
            Command::HandOut { worker } => {
                let job = self.waiting.pop_front()?;
                self.idle_workers.remove(&worker);
                self.running.push_back((self.now + TIMEOUT, job.clone()));
                Some(job)
            }
            Command::Finish { number } => {
                let place = self.running.iter().position(|(_, job)| job.number == number)?;
                self.running.remove(place).map(|(_, job)| job)
            }
        }
    }

    fn advance_time(&mut self, now: Duration) {
        self.now = now;
        while let Some((_, job)) = self.running.pop_front_if(|(deadline, _)| *deadline <= now) {
            self.waiting.push_back(job);
        }
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.running.front().map(|(deadline, _)| *deadline)
    }
}

impl Queries for Queue {
    type Query = ();
    type Answer = Vec<Job>;

    fn query(&self, (): ()) -> Vec<Job> {
        self.waiting.iter().take(1000).cloned().collect()
    }
}

fn with_workers(builder: ReplicaBuilder<Queue>) -> ReplicaBuilder<Queue> {
    builder.keep_changes(1 << 20).serve_clients(|name, call| match call {
        Call::Submit(Command::Ask { worker }) => worker == name,
        Call::Submit(Command::Add { text }) => text.len() <= 1000,
        Call::Submit(Command::Finish { .. }) | Call::Query(()) | Call::Watch => true,
        _ => false,
    })
}

async fn node(id: &str, addresses: &[String]) -> Result<(), Box<dyn Error>> {
    let (cert, key) = (format!("certs/node-{id}.pem"), format!("certs/node-{id}.key"));
    let tls = TlsIdentity::load("certs/ca.pem".as_ref(), cert.as_ref(), key.as_ref())?;
    let builder = Replica::builder(Queue::default())
        .tls(tls)
        .data_dir(format!("data-{id}"))
        .peers((1..).map(NodeId).zip(addresses));
    let queue = with_workers(builder).start().await?;
    tokio::spawn(queue.clone().while_leading(hand_out));
    Ok(queue.stopped().await.map_err(|failure| failure.to_string())?)
}

async fn hand_out(leader: Leadership<Queue>) -> Result<(), ReplicaError> {
    println!("node {} leads", leader.replica().id());
    let mut changes = leader.replica().changes();
    loop {
        match changes.read(|queue| queue.waiting.front().and(queue.idle_workers.first().cloned())).await? {
            Some(worker) => _ = leader.submit(Command::HandOut { worker }).await?,
            None => _ = changes.next().await?,
        }
    }
}

type RemoteQueue = Remote<Command, Option<Job>, (), Vec<Job>>;

async fn take(queue: &RemoteQueue, name: &str) -> Result<Option<Job>, ReplicaError> {
    let (asked, _) = queue.submit_with_index(Command::Ask { worker: name.to_owned() }).await?;
    let mut changes = queue.changes_after(asked);
    loop {
        let change = changes.next().await?;
        if matches!(change.command, Some(Command::HandOut { worker }) if worker == name) {
            return Ok(change.reply.flatten());
        }
    }
}

async fn answer(queue: &RemoteQueue, name: &str, line: &str) -> Result<String, ReplicaError> {
    let show = |job: &Job| format!("#{} {}", job.number, job.text);
    let job = match line.split_once(' ').unwrap_or((line, "")) {
        ("add", text) => queue.submit(Command::Add { text: text.to_owned() }).await?,
        ("take", _) => take(queue, name).await?,
        ("finish", number) => queue.submit(Command::Finish { number: number.parse().unwrap_or(0) }).await?,
        ("list", _) => return Ok(queue.query(()).await?.iter().map(show).collect::<Vec<_>>().join(", ")),
        _ => return Ok("say: add TEXT, take, finish NUMBER or list".to_owned()),
    };
    Ok(job.as_ref().map_or("no such job runs".to_owned(), show))
}

async fn worker(name: &str, addresses: &[String]) -> Result<(), Box<dyn Error>> {
    let (cert, key) = (format!("certs/client-{name}.pem"), format!("certs/client-{name}.key"));
    let tls = TlsIdentity::load("certs/ca.pem".as_ref(), cert.as_ref(), key.as_ref())?;
    let queue = RemoteQueue::connect(addresses, tls).await?;
    // Waiting for a line blocks only the main thread, on which no task runs.
    for line in std::io::stdin().lines() {
        match answer(&queue, name, line?.trim()).await {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error: {error}"),
        }
    }
    Ok(())
}

pub(crate) async fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    match arguments {
        [role, id, addresses @ ..] if role == "node" => node(id, addresses).await,
        [role, name, addresses @ ..] if role == "worker" => worker(name, addresses).await,
        _ => Err("usage: queue node ID ADDRESS..., or queue worker NAME ADDRESS...".into()),
    }
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Err(error) = run(&arguments).await {
        eprintln!("error: {error}");
        std::process::exit(1);
    }
}

#[tokio::test]
async fn a_job_times_out_and_survives_the_leader() -> Result<(), Box<dyn Error>> {
    let builder = |_| with_workers(Replica::builder(Queue::default()));
    let mut cluster = raft_node::testing::TestCluster::start_with(3, builder).await?;
    for id in 1..=3 {
        tokio::spawn(cluster.node(NodeId(id))?.while_leading(hand_out));
    }
    let (ada, bob) = (cluster.remote("ada").await?, cluster.remote("bob").await?);
    ada.submit(Command::Add { text: "paint".to_owned() }).await?;
    assert_eq!(take(&ada, "ada").await?.ok_or("no job")?.text, "paint");
    cluster.isolate_remote(&ada);
    let leader = cluster.leader().await?.id();
    cluster.crash(leader).await?;
    cluster.advance_time(TIMEOUT).await?;
    assert_eq!(take(&bob, "bob").await?.ok_or("no job")?.text, "paint");
    bob.submit(Command::Finish { number: 1 }).await?;
    cluster.restart(leader).await?;
    Ok(cluster.compare().await?)
}
