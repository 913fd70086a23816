//! The job queue of `docs/tutorial.md`. Each node is a process: `queue ID ADDRESS-1 ADDRESS-2 ADDRESS-3`.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::time::Duration;

use raft_node::{App, Leadership, NodeId, Replica, ReplicaError, TlsIdentity};
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    now: Duration,
    added: u64,
    waiting: VecDeque<Job>,
    idle_workers: BTreeSet<NodeId>,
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
    Ask { worker: NodeId },
    HandOut { worker: NodeId },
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

async fn start(arguments: &[String]) -> Result<Replica<Queue>, Box<dyn Error>> {
    let (id, addresses) = arguments.split_first().ok_or("usage: queue ID ADDRESS...")?;
    let (cert, key) = (format!("certs/node-{id}.pem"), format!("certs/node-{id}.key"));
    let builder = Replica::builder(Queue::default())
        .tls(TlsIdentity::load("certs/ca.pem".as_ref(), cert.as_ref(), key.as_ref())?)
        .data_dir(format!("data-{id}"))
        .peers((1..).map(NodeId).zip(addresses));
    Ok(builder.start().await?)
}

async fn hand_out(leader: Leadership<Queue>) -> Result<(), ReplicaError> {
    let mut changes = leader.replica().changes();
    loop {
        match changes.read(|queue| queue.waiting.front().and(queue.idle_workers.first().copied())).await? {
            Some(worker) => _ = leader.submit(Command::HandOut { worker }).await?,
            None => _ = changes.next().await?,
        }
    }
}

async fn take(queue: &Replica<Queue>) -> Result<Option<Job>, ReplicaError> {
    let worker = queue.id();
    let mut changes = queue.changes();
    let (asked, _) = queue.submit_with_index(Command::Ask { worker }).await?;
    loop {
        let change = changes.next().await?;
        if change.index > asked && change.command == Some(Command::HandOut { worker }) {
            return Ok(change.reply.flatten());
        }
    }
}

async fn answer(queue: &Replica<Queue>, line: &str) -> Result<String, ReplicaError> {
    let show = |job: &Job| format!("#{} {}", job.number, job.text);
    let job = match line.split_once(' ').unwrap_or((line, "")) {
        ("add", text) => queue.submit(Command::Add { text: text.to_owned() }).await?,
        ("take", _) => take(queue).await?,
        ("finish", number) => queue.submit(Command::Finish { number: number.parse().unwrap_or(0) }).await?,
        ("list", _) => return queue.read(|queue| queue.waiting.iter().map(show).collect::<Vec<_>>().join(", ")).await,
        ("leader", _) => return Ok(format!("node {}", queue.ready().await?)),
        _ => return Ok("say: add TEXT, take, finish NUMBER, list or leader".to_owned()),
    };
    Ok(job.as_ref().map_or("no such job runs".to_owned(), show))
}

pub(crate) async fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    let queue = start(arguments).await?;
    tokio::spawn(queue.clone().while_leading(hand_out));
    // Waiting for a line blocks only the main thread, on which no task runs.
    for line in std::io::stdin().lines() {
        match answer(&queue, line?.trim()).await {
            Ok(answer) => println!("{answer}"),
            Err(ReplicaError::Stopped) => break,
            Err(error) => println!("error: {error}"),
        }
    }
    Ok(queue.shutdown().await.map_err(|failure| failure.to_string())?)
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
    let mut cluster = raft_node::testing::TestCluster::<Queue>::start(3).await?;
    for id in 1..=3 {
        tokio::spawn(cluster.node(NodeId(id))?.while_leading(hand_out));
    }
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    follower.submit(Command::Add { text: "paint".to_owned() }).await?;
    assert_eq!(take(&leader).await?.ok_or("no job")?.text, "paint");
    cluster.crash(leader.id()).await?;
    cluster.advance_time(TIMEOUT).await?;
    assert_eq!(take(&follower).await?.ok_or("no job")?.text, "paint");
    follower.submit(Command::Finish { number: 1 }).await?;
    cluster.restart(leader.id()).await?;
    Ok(cluster.compare().await?)
}
