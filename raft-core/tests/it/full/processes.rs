//! The example `processes`, as three processes that are killed and restarted.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this test runs real processes")]

#[path = "../../../examples/processes.rs"]
#[expect(dead_code, reason = "its `main` would read the arguments of the test program")]
mod example;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use testkit::eventually_blocking;

const TEST: &str = "full::processes::the_example_loses_nothing_when_its_processes_are_killed";
/// Makes the test program run the example, with the lines of this variable as its arguments.
const ARGUMENTS: &str = "RAFT_TEST_EXAMPLE_ARGUMENTS";

/// A process of the example. Dropping it kills it.
struct Server {
    child: Child,
    output: PathBuf,
}

impl Server {
    fn start(root: &Path, id: usize, addresses: &str) -> Server {
        let dir = root.join(id.to_string());
        fs::create_dir_all(&dir).unwrap();
        let output = dir.with_extension("out");
        let file = fs::File::create(&output).unwrap();
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", TEST, "--nocapture"])
            .env(ARGUMENTS, format!("{id}\n{}\n{addresses}", dir.display()))
            .stdin(Stdio::piped())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Server { child, output }
    }

    fn enter(&self, line: impl std::fmt::Display) {
        let entered = self.child.stdin.as_ref().unwrap().write_all(format!("{line}\n").as_bytes());
        assert!(entered.is_ok(), "the server has ended:\n{}", self.output());
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn has_shown(&self, numbers: &BTreeSet<u8>) -> bool {
        self.output().contains(&format!("{numbers:?}"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[track_caller]
fn wait_until_all(servers: &[Server], mut holds: impl FnMut(&Server) -> bool) {
    eventually_blocking("all servers show the numbers", || {
        // Not `all`, which would stop at the first server that is not ready.
        let lagging: Vec<_> = servers.iter().filter(|server| !holds(server)).map(Server::output).collect();
        lagging.is_empty().ok_or(lagging)
    });
}

#[test]
fn the_example_loses_nothing_when_its_processes_are_killed() {
    if let Ok(arguments) = env::var(ARGUMENTS) {
        return example::run(&arguments.lines().map(str::to_owned).collect::<Vec<_>>()).unwrap();
    }
    let root = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| xtask_cluster::free_address().unwrap().to_string()).join("\n");
    let start_all = || -> Vec<Server> { (1..=3).map(|id| Server::start(root.path(), id, &addresses)).collect() };
    let mut servers = start_all();
    let mut numbers = BTreeSet::new();
    for victim in 0..3 {
        // If it leads, it is killed while it works on a command.
        servers[victim].enter(numbers.len() as u8);
        drop(servers.remove(victim));
        // More entries than lie between two snapshots: the others drop some that the victim lacks.
        for _ in 0..10 {
            let number = numbers.len() as u8;
            numbers.insert(number);
            wait_until_all(&servers, |server| {
                server.enter(number);
                server.has_shown(&numbers)
            });
        }
        let last = numbers.len() - 1;
        eventually_blocking("a proposer is answered", || {
            servers.iter().any(|server| {
                server.enter(last);
                server.output().contains(&format!("{last} was added"))
            })
        });
        wait_until_all(&servers, |server| {
            server.enter('?');
            server.output().contains(&format!("read: {numbers:?}"))
        });
        // No number is entered again, so all must come from the files.
        servers.clear();
        servers = start_all();
        wait_until_all(&servers, |server| server.has_shown(&numbers));
        assert!(servers[victim].output().contains("took over a snapshot"), "{}", servers[victim].output());
    }
}
