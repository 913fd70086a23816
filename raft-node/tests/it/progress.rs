//! Progress bars, which only a terminal gets.

use std::fs::File;
use std::io::Read as _;
use std::process::{Command, Stdio};

use raft_core::NodeId;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use crate::cluster::{Cluster, program};

/// Runs a command with a terminal as its standard error, and returns what that has got.
fn on_terminal(mut command: Command) -> String {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let screen = openpt(flags).unwrap();
    unlockpt(&screen).unwrap();
    command.env("TERM", "xterm").env_remove("NO_COLOR").stdout(Stdio::null());
    let mut child = command.stderr(ioctl_tiocgptpeer(&screen, flags).unwrap()).spawn().unwrap();
    drop(command);
    let mut shown = Vec::new();
    // A terminal that is closed ends with an error.
    let _ = File::from(screen).read_to_end(&mut shown);
    child.wait().unwrap();
    String::from_utf8_lossy(&shown).into()
}

#[tokio::test]
async fn backup_restore_and_catch_up_show_a_bar_on_a_terminal() {
    // At this rate the new node still lacks something when it is first looked at.
    let more =
        "[snapshot]\nkeep_entries = 0\nlag_bytes = 0\nmax_bytes_per_second = 500000\n[raft]\nmax_promotion_lag = 0\n";
    let mut cluster = Cluster::prepare_to_grow(1, 2, more);
    let (one, two) = (NodeId(1), NodeId(2));
    cluster.spawn(one);
    cluster.leader().await;
    let value: Vec<u8> = (0..1_000_000).map(|_| rand::random()).collect();
    cluster.client().put(b"k", &value).await.unwrap();
    assert_eq!(cluster.run(None, &["snapshot", "--node", "1"]).0, 0);
    let offline = |words: &[&str]| {
        let mut command = program();
        command.current_dir(cluster.dir()).args(words).args(["--config", "node-1.toml"]);
        command
    };
    assert!(on_terminal(offline(&["backup", "a"])).contains("writing the backup"));
    assert!(on_terminal(offline(&["restore", "a", "--data-dir", "new"])).contains("reading the backup"));
    assert_eq!(on_terminal(offline(&["backup", "b", "--json"])), "");
    let piped = offline(&["backup", "c"]).env("TERM", "xterm").output().unwrap();
    assert!(piped.status.success() && piped.stderr.is_empty(), "{piped:?}");

    cluster.restart(two).await;
    let mut add = cluster.command("member");
    add.args(["add", "2", &cluster.address(two), "--wait", "1s"]);
    let shown = on_terminal(add);
    assert!(shown.contains("node 2 gets "), "{shown}");
}
