//! The command of `raft-node lock`, which must not outlive its lock.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;

use raft_core::NodeId;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use testkit::{Cluster, Process, Run as _, eventually, program_path};
use xtask_cluster::leashed;

/// Notes its process id, ignores what can be ignored, and runs until the test's folder is gone.
const WORKER: &str = "trap '' TERM INT HUP; echo $$ >>workers; while [ -e worker.sh ]; do sleep 0.1; done";
/// Workers that are a child, an orphan, and in a process group of their own.
const JOB: &str = "echo $PPID >supervisor; (sh worker.sh &); timeout 600 sh worker.sh & sh worker.sh; true";

async fn start() -> Cluster {
    let cluster = Cluster::start_with_etcd(1, "").await;
    fs::write(cluster.path("worker.sh"), WORKER).unwrap();
    fs::write(cluster.path("job.sh"), JOB).unwrap();
    cluster
}

/// Waits until a file has so many process ids.
async fn pids(cluster: &Cluster, file: &str, count: usize) -> Vec<Pid> {
    let read = async || {
        let text = fs::read_to_string(cluster.path(file)).ok()?;
        let pids: Vec<_> = text.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect();
        (pids.len() == count).then_some(pids)
    };
    let pids = eventually(file, read).await;
    fs::remove_file(cluster.path(file)).unwrap();
    pids
}

fn runs(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

/// Runs the job under a lock of this name. Returns its workers, too.
async fn hold(cluster: &Cluster, name: &str) -> (Process, Vec<Pid>) {
    // Tests that run under `nohup` ignore SIGHUP, and `lock` would go on ignoring it.
    let mut command = leashed("env");
    command.arg("--default-signal=HUP").arg(program_path()).current_dir(cluster.dir());
    command.args(format!("lock {name} --ttl 16 --timeout 16s --config client.toml -- sh job.sh").split(' '));
    (command.start(), pids(cluster, "workers", 3).await)
}

async fn is_held(cluster: &Cluster, name: &str) -> bool {
    cluster.api(NodeId(1)).contents().await.1.iter().any(|item| item.key.starts_with(format!("{name}/").as_bytes()))
}

#[tokio::test]
async fn the_processes_of_a_command_end_before_its_lock_whatever_ends_or_stops_the_holder() {
    let cluster = start().await;
    let mut holders = Vec::new();
    for name in ["term", "hup", "kill", "alarm", "group", "stop", "supervisor"] {
        let (lock, workers) = hold(&cluster, name).await;
        let supervisor = pids(&cluster, "supervisor", 1).await[0];
        let pid = Pid::from_raw(lock.pid().cast_signed()).unwrap();
        match name {
            "term" => kill_process(pid, Signal::TERM),
            "hup" => kill_process(pid, Signal::HUP),
            "kill" => kill_process(pid, Signal::KILL),
            "alarm" => kill_process(pid, Signal::ALARM),
            "group" => kill_process_group(pid, Signal::KILL),
            "stop" => kill_process(pid, Signal::STOP),
            _ => kill_process(supervisor, Signal::KILL),
        }
        .unwrap();
        holders.push((name, lock, workers));
    }
    let mut outlived = BTreeSet::new();
    let all_are_free = async || {
        let mut are_free = true;
        for (name, _, workers) in &holders {
            let is_held = is_held(&cluster, name).await;
            if !is_held && workers.iter().copied().any(runs) {
                outlived.insert(*name);
            }
            are_free &= !is_held;
        }
        are_free
    };
    eventually("the locks are free", all_are_free).await;
    assert!(outlived.is_empty(), "workers have run without their locks: {outlived:?}");
    for (name, mut lock, _) in holders {
        if name == "stop" {
            lock.signal(Signal::CONT);
        }
        let expected = match name {
            "term" => 143,
            "hup" => 129,
            "alarm" => 142,
            "stop" => 1,
            _ => 137,
        };
        assert_eq!(lock.exit_code().await, expected, "{name}");
    }
}

#[tokio::test]
async fn a_lock_that_is_lost_ends_all_processes_of_its_command() {
    let mut cluster = start().await;
    let (mut lock, workers) = hold(&cluster, "job").await;
    cluster.kill(NodeId(1));
    assert_eq!(lock.exit_code().await, 1);
    assert!(lock.output().contains("the lock may be lost") && !workers.into_iter().any(runs));
}

#[tokio::test]
async fn of_what_a_command_leaves_behind_only_a_daemon_stays() {
    let cluster = start().await;
    let script = "sh worker.sh & setsid sh -c 'echo $$ >daemon; exec sh worker.sh' &
                  until [ -e go ]; do sleep 0.05; done; exit 7";
    fs::write(cluster.path("job.sh"), script).unwrap();
    let mut lock = cluster.shell().start("lock job --ttl 16 --timeout 60s -- sh job.sh");
    let mut workers = pids(&cluster, "workers", 2).await;
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(lock.exit_code().await, 7);
    workers.retain(|pid| runs(*pid));
    assert_eq!(workers, pids(&cluster, "daemon", 1).await);
}

#[tokio::test]
async fn a_command_reads_the_terminal_and_gets_its_signals() {
    let cluster = start().await;
    let script = "trap 'exit 9' INT; read line; echo got $line; while [ -e job.sh ]; do sleep 0.1; done";
    fs::write(cluster.path("job.sh"), script).unwrap();
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut keyboard = File::from(openpt(flags).unwrap());
    unlockpt(&keyboard).unwrap();
    // Tests that run in the background ignore SIGINT. The end of the terminal ends the session.
    let mut command = leashed("setsid");
    command.args(["--ctty", "--wait", "env", "--default-signal=INT"]).arg(program_path());
    command.args("lock job --ttl 1m --timeout 60s --config client.toml -- sh job.sh".split(' '));
    command.current_dir(cluster.dir()).stdin(ioctl_tiocgptpeer(&keyboard, flags).unwrap());
    let mut lock = command.start();
    keyboard.write_all(b"typed\n").unwrap();
    assert_eq!(lock.prints("got ").await, "typed");
    keyboard.write_all(b"\x03").unwrap();
    assert_eq!(lock.exit_code().await, 9);
    assert!(!is_held(&cluster, "job").await);
}
