//! What a terminal gets: progress bars, and no control characters from stored data.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};

use raft_core::NodeId;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use testkit::files::noise;
use testkit::{Cluster, Run as _};

/// Runs a command with a terminal as one `stream`. Returns its exit code, and what the terminal has got.
fn on_terminal(mut command: Command, stream: fn(&mut Command, OwnedFd) -> &mut Command) -> (Option<i32>, String) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let screen = openpt(flags).unwrap();
    unlockpt(&screen).unwrap();
    command.env("TERM", "xterm").env_remove("NO_COLOR").stdout(Stdio::null());
    let mut child = stream(&mut command, ioctl_tiocgptpeer(&screen, flags).unwrap()).spawn().unwrap();
    drop(command);
    let mut shown = Vec::new();
    // A terminal that is closed ends with an error.
    let _ = File::from(screen).read_to_end(&mut shown);
    (child.wait().unwrap().code(), String::from_utf8_lossy(&shown).into())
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
    cluster.client().put(b"k", &noise(1_000_000)).await.unwrap();
    cluster.run("snapshot --node 1").assert_code(0);
    cluster.restart(two).await;
    let shown = |line: &str| on_terminal(cluster.command(line), Command::stderr).1;
    assert!(shown("backup a --config node-1.toml").contains("writing the backup"));
    assert!(shown("restore a --data-dir new --config node-1.toml").contains("reading the backup"));
    assert_eq!(shown("backup b --json --config node-1.toml"), "");
    assert_eq!(cluster.run_on(one, "TERM=xterm backup c").assert_code(0).stderr, "");
    let added = shown(&format!("member add 2 {} --wait 1s", cluster.address(two)));
    assert!(added.contains("node 2 gets "), "{added}");
}

#[tokio::test]
async fn a_backup_neither_goes_to_a_terminal_nor_comes_from_one() {
    let cluster = Cluster::prepare(1, "");
    assert_eq!(on_terminal(cluster.command("backup -"), Command::stdout), (Some(1), String::new()));
    for line in ["backup --inspect -", "restore --config node-1.toml -"] {
        assert_eq!(on_terminal(cluster.command(line), Command::stdin).0, Some(1), "{line}");
    }
}

#[tokio::test]
async fn text_is_printed_as_text_and_controls_are_not() {
    let cluster = Cluster::start(1).await;
    let (text, controls) = ("Zoe\u{308}'s 東京 👩‍🔧 שלום", "é\x1b[2J\u{9b}\u{202e}\n");
    let escaped = r"é\x1b[2J\xc2\x9b\xe2\x80\xae";
    for (key, value) in [(text.as_bytes(), text), (b"k", controls), (b"\xff\x07", "")] {
        cluster.command("put").arg(OsStr::from_bytes(key)).arg(value).run().assert_code(0);
    }
    let table = cluster.run("scan").stdout;
    let cells: Vec<&str> = table.lines().flat_map(|line| line.split('\t').step_by(2)).collect();
    assert_eq!(cells, [text, text, "k", &format!("{escaped}\\n"), r"\xff\x07", ""]);
    let json = cluster.run("scan --json").stdout;
    assert!(json.contains(text) && json.contains(r"é\u001b[2J\u009b\u202e\n"), "{json}");
    assert_eq!(cluster.run("get k").stdout, controls);
    assert_eq!(on_terminal(cluster.command("get k"), Command::stdout), (Some(0), format!("{escaped}\r\n")));
}
