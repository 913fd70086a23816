//! The job queue of docs/library/tutorial.md, with three nodes and a worker as processes.

#[path = "../../../examples/queue.rs"]
#[expect(dead_code, reason = "its `main` is not that of the tests")]
mod queue;

use std::env;
use std::fs::File;
use std::io::{PipeWriter, Write as _};

use testkit::{eventually_blocking, program_path};
use xtask_cluster::{Cluster, free_addresses, leashed};

/// Makes this test program a process of the queue, with these arguments.
const ARGUMENTS: &str = "RAFT_TEST_QUEUE";

/// The worker's place among the processes of the cluster.
const WORKER: u64 = 9;

/// Runs the test below once more, as a process of the queue: cargo does not build examples for a test. Returns its input.
fn start(cluster: &mut Cluster, id: u64, arguments: &str) -> PipeWriter {
    let (stdin, input) = std::io::pipe().unwrap();
    let mut command = leashed(env::current_exe().unwrap());
    command.args(["--exact", "tutorial::every_job_is_applied_once_when_the_leader_is_killed", "--nocapture"]);
    command.env(ARGUMENTS, arguments).current_dir(cluster.dir()).stdin(stdin);
    let file = |extension| File::create(cluster.file(id, extension)).unwrap();
    command.stdout(file("out")).stderr(file("log"));
    cluster.spawn(id, &mut command).unwrap();
    input
}

/// The whole lines that a process has printed.
fn printed(cluster: &Cluster, id: u64) -> Vec<String> {
    let out = std::fs::read_to_string(cluster.file(id, "out")).unwrap();
    let own = out.split_once("\nanswers:\n").map_or("", |(_, own)| own);
    own.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
}

fn wait_for<T>(cluster: &Cluster, found: impl Fn() -> Option<T>) -> T {
    let said = || (printed(cluster, WORKER), std::fs::read_to_string(cluster.file(WORKER, "log")), cluster.logs());
    eventually_blocking("the queue makes progress", || found().ok_or_else(said))
}

/// Waits for at least `count` answers of the worker, and returns all.
fn answers(cluster: &Cluster, count: usize) -> Vec<String> {
    wait_for(cluster, || Some(printed(cluster, WORKER)).filter(|answers| answers.len() >= count))
}

#[test]
fn every_job_is_applied_once_when_the_leader_is_killed() {
    if let Ok(arguments) = env::var(ARGUMENTS) {
        println!("\nanswers:");
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        return tokio::runtime::Runtime::new().unwrap().block_on(queue::run(&arguments)).unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::create(dir.path(), &program_path(), "jobs", free_addresses(3).unwrap()).unwrap();
    let addresses: Vec<String> = cluster.addresses.values().map(ToString::to_string).collect();
    let start_node = |cluster: &mut Cluster, id| start(cluster, id, &format!("node {id} {}", addresses.join(" ")));
    for id in 1..=3 {
        start_node(&mut cluster, id);
    }
    let mut worker = start(&mut cluster, WORKER, &format!("worker admin {}", addresses[0]));

    (1..=150).for_each(|job| writeln!(worker, "add job-{job}").unwrap());
    answers(&cluster, 20);
    let leader = wait_for(&cluster, || (1..=3).find(|id| !printed(&cluster, *id).is_empty()));
    cluster.kill(leader).unwrap();
    (151..=200).for_each(|job| writeln!(worker, "add job-{job}").unwrap());
    let jobs: Vec<String> = (1..=200).map(|job| format!("#{job} job-{job}")).collect();
    assert_eq!(answers(&cluster, 200), jobs);

    start_node(&mut cluster, leader);
    writeln!(worker, "list\ntake").unwrap();
    assert_eq!(answers(&cluster, 202)[200..], [jobs.join(", "), "#1 job-1".to_owned()]);
}
