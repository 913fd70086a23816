//! Shell commands take the place of the nodes here. The tests of `raft-node` run the real program.

mod full;

use super::*;

const LONG: Duration = Duration::from_secs(30);

fn cluster(dir: &tempfile::TempDir) -> Cluster {
    Cluster::create(dir.path(), "true".as_ref(), "test", free_addresses(2).unwrap()).unwrap()
}

fn run(cluster: &mut Cluster, id: u64, script: &str) -> Result<()> {
    let mut command = cluster.serve(id, Some(Command::new("sh").args(["-c", script])))?;
    cluster.spawn(id, &mut command)
}

#[test]
fn the_last_words_are_an_error_with_its_remedy() {
    let ended = Ended { id: 1, status: ExitStatus::default(), log: "started\nerror: no disk\n  mount it".to_owned() };
    assert_eq!(ended.last_words(), "error: no disk; mount it");
}

#[test]
fn an_end_is_reported_once_with_the_log_of_that_process_only() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = cluster(&dir);
    for word in ["first", "second"] {
        run(&mut cluster, 1, &format!("echo {word} >&2; exit 3")).unwrap();
        let ended = cluster.wait(1, LONG).unwrap().unwrap();
        assert_eq!((ended.id, ended.status.code(), ended.log.as_str()), (1, Some(3), word));
        assert!(cluster.reap().unwrap().is_empty() && cluster.signal(1, Signal::TERM).is_err());
    }
    assert_eq!(cluster.log(1).unwrap(), "first\nsecond\n");
}

#[test]
fn a_node_that_ignores_sigterm_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = cluster(&dir);
    run(&mut cluster, 1, "exec sleep 60").unwrap();
    assert_eq!(cluster.stop(LONG).unwrap(), []);
    run(&mut cluster, 2, "trap '' TERM; echo ready >&2; exec sleep 60").unwrap();
    while cluster.log(2).unwrap().is_empty() {
        assert!(cluster.wait(2, Duration::from_millis(10)).unwrap().is_none());
    }
    assert_eq!(cluster.stop(Duration::from_millis(50)).unwrap(), [2]);
}

#[test]
fn no_process_outlives_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = cluster(&dir);
    run(&mut cluster, 1, "exec sleep 60").unwrap();
    assert!(run(&mut cluster, 1, "exec sleep 60").is_err(), "the first would be forgotten");
    let pid = rustix::process::Pid::from_child(&cluster.processes[&1].0);
    cluster.signal(1, Signal::STOP).unwrap();
    drop(cluster);
    assert!(rustix::process::test_kill_process(pid).is_err());
}

#[test]
fn a_program_that_makes_no_certificates_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let error = |program: &str| Cluster::create(dir.path(), program.as_ref(), "test", Addresses::new()).err().unwrap();
    assert!(error("false").to_string().contains("no certificate for ca"));
    assert!(error("no-such-program").to_string().contains("cannot start no-such-program"));
}

#[test]
fn no_port_is_given_twice_and_its_block_stays_taken() {
    let ports: std::collections::BTreeSet<u16> = free_addresses(150).unwrap().values().map(SocketAddr::port).collect();
    assert_eq!(ports.len(), 150);
    assert!(ports.iter().all(|port| UdpSocket::bind(("127.0.0.1", port - port % 100)).is_err()));
}
