//! The job queue of docs/tutorial.md, in three processes.

#[path = "../../examples/queue.rs"]
#[expect(dead_code, reason = "its `main` is not that of the tests")]
mod queue;

use std::fs::File;
use std::io::{PipeWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, thread};

use xtask_cluster::{Cluster, free_addresses, leashed};

const PAGE: &str = include_str!("../../../docs/tutorial.md");
const PROGRAM: &str = include_str!("../../examples/queue.rs");
/// Makes this test program a node of the queue, with these arguments.
const ARGUMENTS: &str = "RAFT_TEST_QUEUE";

#[test]
fn the_page_shows_the_whole_program() {
    let blocks = PAGE.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let (_title, code) = PROGRAM.split_once("\n\n").unwrap();
    assert_eq!(blocks.collect::<Vec<_>>().join("\n"), code);
}

/// A node's process, as its user sees it.
struct Terminal {
    id: u64,
    input: PipeWriter,
    /// Lines that were typed, each of which gets one answer.
    typed: usize,
}

impl Terminal {
    /// Runs the test below once more, as a node: cargo does not build examples for a test.
    fn open(cluster: &mut Cluster, id: u64) -> Self {
        let addresses = cluster.addresses.values().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let (stdin, input) = std::io::pipe().unwrap();
        let mut command = leashed(env::current_exe().unwrap());
        command.args(["--exact", "tutorial::every_job_is_applied_once_when_the_leader_is_killed", "--nocapture"]);
        command.env(ARGUMENTS, format!("{id} {addresses}")).current_dir(cluster.dir()).stdin(stdin);
        let file = |extension| File::create(cluster.file(id, extension)).unwrap();
        command.stdout(file("out")).stderr(file("log"));
        cluster.spawn(id, &mut command).unwrap();
        Terminal { id, input, typed: 0 }
    }

    fn type_in(&mut self, line: &str) {
        writeln!(self.input, "{line}").unwrap();
        self.typed += 1;
    }

    /// Waits for at least `count` answers, and returns all.
    fn answers(&self, cluster: &Cluster, count: usize) -> Vec<String> {
        let begin = Instant::now();
        loop {
            let out = std::fs::read_to_string(cluster.file(self.id, "out")).unwrap();
            let answers = out.split_once("\nanswers:\n").map_or("", |(_, answers)| answers);
            let whole = answers.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
            let whole: Vec<String> = whole.map(str::to_owned).collect();
            if whole.len() >= count {
                return whole;
            }
            assert!(begin.elapsed() < Duration::from_mins(2), "node {} said: {out}\n{}", self.id, cluster.logs());
            thread::sleep(Duration::from_millis(2));
        }
    }

    fn ask(&mut self, cluster: &Cluster, line: &str) -> String {
        self.type_in(line);
        self.answers(cluster, self.typed).pop().unwrap()
    }
}

#[test]
fn every_job_is_applied_once_when_the_leader_is_killed() {
    if let Ok(arguments) = env::var(ARGUMENTS) {
        println!("\nanswers:");
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        return tokio::runtime::Runtime::new().unwrap().block_on(queue::run(&arguments)).unwrap();
    }
    let (dir, program) = (tempfile::tempdir().unwrap(), Path::new(env!("CARGO_BIN_EXE_raft-node")));
    let mut cluster = Cluster::create(dir.path(), program, "jobs", free_addresses(3).unwrap()).unwrap();
    let mut nodes: Vec<Terminal> = (1..=3).map(|id| Terminal::open(&mut cluster, id)).collect();
    let leader: u64 = nodes[0].ask(&cluster, "leader").strip_prefix("node ").expect("a leader").parse().unwrap();
    // The leader's terminal stays open, since a node stops at the end of its input.
    let _terminal = nodes.remove(leader as usize - 1);

    let follower = &mut nodes[0];
    let before = follower.typed;
    (1..=150).for_each(|job| follower.type_in(&format!("add job-{job}")));
    follower.answers(&cluster, before + 20);
    cluster.kill(leader).unwrap();
    (151..=200).for_each(|job| follower.type_in(&format!("add job-{job}")));
    let jobs: Vec<String> = (1..=200).map(|job| format!("#{job} job-{job}")).collect();
    assert_eq!(follower.answers(&cluster, follower.typed)[before..], jobs);

    nodes.push(Terminal::open(&mut cluster, leader));
    for node in &mut nodes {
        assert_eq!(node.ask(&cluster, "list"), jobs.join(", "), "at node {}", node.id);
    }
    assert_eq!(nodes[2].ask(&cluster, "take"), "#1 job-1");
}
