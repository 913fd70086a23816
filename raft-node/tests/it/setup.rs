//! `raft-node init`, `raft-node dev` and settings from the environment, used as the docs say.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use xtask_cluster::{Description, leashed};

use crate::cluster::{free_port, program};

/// A folder in which commands run. Their words have blanks between them.
struct Place(TempDir);

/// A process, which is killed when this is dropped.
struct Running(Child, PathBuf);

#[track_caller]
fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < Duration::from_mins(1), "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Place {
    fn new() -> Place {
        Place(tempfile::tempdir().unwrap())
    }

    /// With the folder `out` from `init`, for nodes that listen on the ports that are returned.
    fn with_nodes(count: u64) -> (Place, Vec<u16>) {
        let (place, ports) = (Place::new(), (0..count).map(|_| free_port()).collect::<Vec<_>>());
        let nodes = ports.iter().zip(1..).map(|(port, id)| format!(" --node {id}=127.0.0.1:{port}"));
        place.says(&format!("init --cluster prod --out out{}", nodes.collect::<Vec<_>>().concat()), 0, "out/node-1");
        (place, ports)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// As in a shell, the line may begin with variables.
    fn command(&self, line: &str) -> Command {
        let mut command = leashed(program().get_program());
        let mut words = line.split_whitespace().peekable();
        command.current_dir(self.0.path()).env_remove("RAFT_CLIENT_CONFIG");
        while let Some(variable) = words.next_if(|word| word.starts_with("RAFT_")) {
            command.envs(variable.split_once('='));
        }
        command.args(words);
        command
    }

    fn run(&self, line: &str) -> (Option<i32>, String) {
        let output = self.command(line).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
    }

    #[track_caller]
    fn says(&self, line: &str, code: i32, expected: &str) {
        let said = self.run(line);
        assert!(said.0 == Some(code) && said.1.contains(expected), "{line}: {expected}: {said:?}");
    }

    #[track_caller]
    fn comes_to_say(&self, line: &str, expected: &str) {
        eventually(expected, || self.run(&format!("{line} --timeout 1s")).1.contains(expected).then_some(()));
    }

    fn start(&self, line: &str) -> Running {
        let (output, path) = tempfile::NamedTempFile::new_in(self.0.path()).unwrap().keep().unwrap();
        Running(self.command(line).stderr(output.try_clone().unwrap()).stdout(output).spawn().unwrap(), path)
    }

    /// Starts a node, and waits until it is ready.
    fn serve(&self, line: &str) -> Running {
        let node = self.start(line);
        node.line_with("ready");
        node
    }

    /// Starts `raft-node dev`. Returns it, the variable that it prints, and the nodes' processes.
    fn dev(&self, flags: &str) -> (Running, String, Vec<Pid>) {
        let dev = self.start(&format!("dev --dir demo --base-port {flags}"));
        let variable = dev.line_with("\nRAFT_CLIENT_CONFIG=");
        let description: Description =
            serde_json::from_reader(File::open(self.path("demo/cluster.json")).unwrap()).unwrap();
        let pids = description.nodes.iter().map(|node| Pid::from_raw(node.pid.unwrap().cast_signed()).unwrap());
        (dev, variable, pids.collect())
    }
}

impl Running {
    /// Waits for `text` in the output, and returns its line from there on.
    #[track_caller]
    fn line_with(&self, text: &str) -> String {
        eventually(text, || {
            let output = fs::read_to_string(&self.1).unwrap();
            Some(output[output.find(text)?..].trim_start().split_once('\n')?.0.to_owned())
        })
    }

    fn end(mut self, signal: Signal) -> ExitStatus {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
        eventually("the end", || self.0.try_wait().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.1).unwrap_or_default());
        }
    }
}

/// A process whose parent was killed may never be waited for.
fn is_gone(pid: Pid) -> bool {
    let process = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let is_zombie = fs::read_to_string(process.join("stat")).unwrap_or_default().contains(") Z ");
    fs::read_dir(process.join("task")).map_or(true, |threads| is_zombie && threads.count() <= 1)
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn folders_from_init_serve_wherever_they_are_and_emptied_disks_wait_to_be_added() {
    let (place, ports) = Place::with_nodes(3);
    for secret in ["ca", "ca/ca.key", "node-1", "node-1/node-1.key", "client/client-admin.key"] {
        assert_eq!(fs::metadata(place.path("out").join(secret)).unwrap().permissions().mode() & 0o077, 0, "{secret}");
    }
    assert_eq!(names(&place.path("out/node-2")), ["ca.pem", "crl.pem", "node-2.key", "node-2.pem", "node.toml"]);
    for name in ["node-1", "node-2", "node-3", "client"] {
        fs::rename(place.path("out").join(name), place.path(name)).unwrap();
    }
    fs::remove_dir_all(place.path("out")).unwrap();
    let serve = |id| place.serve(&format!("serve --config node-{id}/node.toml"));
    let client = |words: &str| format!("RAFT_CLIENT_CONFIG=client/client.toml {words}");
    let empty = |id| fs::remove_dir_all(place.path(&format!("node-{id}/data"))).unwrap();
    let [one, two, three] = [1, 2, 3].map(serve);
    place.says(&client("new-cluster --timeout 30s"), 0, "the voters 1, 2, 3");
    place.says(&client("put k v --timeout 30s"), 0, "revision");
    place.says(&client("new-cluster --timeout 30s"), 7, "");
    eventually("the file is gone", || (!place.path("node-1/data/NEW_CLUSTER").exists()).then_some(()));

    drop(three);
    empty(3);
    place.says(&client("member remove 3 --timeout 30s"), 0, "is no member");
    let three = serve(3);
    place.says(&client(&format!("member add 3 127.0.0.1:{} --timeout 30s", ports[2])), 0, "is a voter");

    // A majority loses its disks, and nobody is there to tell.
    drop((one, two, three));
    [1, 2].into_iter().for_each(empty);
    let _nodes = [1, 2].map(serve);
    eventually("both answer", || {
        let said = place.run(&client("status --json --timeout 1s")).1;
        let status: Value = serde_json::from_str(said.lines().next()?).unwrap();
        let waits = |at: usize| status["nodes"][at]["members"] == serde_json::json!({});
        (waits(0) && waits(1)).then_some(())
    });
    place.says(&client("new-cluster --timeout 1s"), 4, "--without 3");
    let _three = serve(3);
    place.says(&client("new-cluster --timeout 30s --without 3"), 7, "node 3");
    assert!(!place.path("node-1/data/NEW_CLUSTER").exists());
}

#[test]
fn new_cluster_finds_all_initial_members_and_goes_on_without_one_only_if_told_to() {
    let (place, ports) = Place::with_nodes(3);
    let serve = |id| place.serve(&format!("serve --config out/node-{id}/node.toml"));
    let knowing_one = format!("RAFT_CLIENT_NODES=1=127.0.0.1:{} new-cluster --config out/client/client.toml", ports[0]);
    let _nodes = [1, 2].map(serve);
    place.says("init client shop --ca out/ca --like out/client/client.toml --out shop", 0, "");
    place.says("new-cluster --config shop/client.toml --without 3", 1, "administer");
    place.says(&knowing_one, 4, "node 3");
    place.says(&format!("{knowing_one} --without 2,3"), 1, "no majority");
    assert!(!place.path("out/node-1/data/NEW_CLUSTER").exists());
    place.says(&format!("{knowing_one} --without 3 --json"), 0, r#""voters":[1,2,3]"#);

    // The late member needs no further step.
    let _three = serve(3);
    place.comes_to_say("transfer --to 3 --config out/client/client.toml", "node 3 leads");
}

#[test]
fn a_first_start_that_fails_or_is_cut_short_can_be_repeated() {
    let (place, ports) = Place::with_nodes(1);
    let (serve, marker) = ("serve --config out/node-1/node.toml", place.path("out/node-1/data/NEW_CLUSTER"));
    place.says("new-cluster --config out/node-1/node.toml", 0, "");
    place.says(&format!("{serve} --check"), 0, "begin a cluster with the voters 1");
    assert_eq!(names(marker.parent().unwrap()), ["NEW_CLUSTER"]);
    let taken = UdpSocket::bind(("127.0.0.1", ports[0])).unwrap();
    place.says(serve, 1, &ports[0].to_string());
    drop(taken);
    assert!(marker.exists());
    let node = place.serve(serve);
    place.comes_to_say("put k kept --config out/client/client.toml", "revision");
    place.says(&format!("{serve} --check"), 0, "go on with the data");
    drop(node);
    // As after a crash just before the file is deleted.
    File::create_new(&marker).unwrap();
    let _node = place.serve(serve);
    place.comes_to_say("get k --config out/client/client.toml", "kept");
    assert!(!marker.exists());
}

#[test]
fn a_node_with_join_deletes_a_request_for_a_cluster_and_takes_none() {
    let (place, _) = Place::with_nodes(1);
    let serve = "serve --config out/node-1/node.toml --data-dir var";
    let beside_a_file = "RAFT_NODE_VERSION=1 serve --check --config out/node-1/node.toml";
    place.says(beside_a_file, 0, "warning: RAFT_NODE_VERSION: no setting has this variable");
    assert!(!place.path("var").exists());
    place.says(&format!("{serve} --check"), 0, "wait to be added");
    fs::create_dir(place.path("var")).unwrap();
    File::create_new(place.path("var/NEW_CLUSTER")).unwrap();
    place.says(&format!("{serve} --check"), 0, "begin a cluster");
    let _node = place.serve(&format!("{serve} --join"));
    place.comes_to_say("status --config out/client/client.toml", "belongs to no cluster yet");
    place.says("new-cluster --config out/client/client.toml", 1, "no node is an initial member");
    assert!(!place.path("var/NEW_CLUSTER").exists());
    place.says("new-cluster --config out/node-1/node.toml --data-dir var", 0, "Unless it was started to join");
    eventually("the request is deleted", || (!place.path("var/NEW_CLUSTER").exists()).then_some(()));
    place.comes_to_say("status --config out/client/client.toml", "belongs to no cluster yet");
}

/// Takes out of the folders from `init` what a file that was written by hand does not have.
fn as_by_hand(place: &Place, ids: &[u64]) {
    for id in ids {
        let file = place.path(&format!("out/node-{id}/node.toml"));
        fs::write(&file, fs::read_to_string(&file).unwrap().replace("join = true\n", "")).unwrap();
    }
}

#[test]
fn a_node_waits_by_default_and_begins_a_cluster_once_that_is_asked_for() {
    let (place, _) = Place::with_nodes(1);
    as_by_hand(&place, &[1]);
    let (serve, ask) = ("serve --config out/node-1/node.toml", "new-cluster --config out/node-1/node.toml");
    let node = place.serve(serve);
    place.comes_to_say("status --config out/client/client.toml", "raft-node new-cluster");
    place.says(ask, 0, "NEW_CLUSTER is written");
    place.comes_to_say("put k kept --config out/client/client.toml", "revision");
    place.says(ask, 7, "belongs to a cluster already");
    drop(node);
    // As in a directory that has not run since it got a founding id.
    fs::remove_file(place.path("out/node-1/data/founding")).unwrap();
    place.says(ask, 7, "belongs to a cluster already");
    assert!(!place.path("out/node-1/data/NEW_CLUSTER").exists());
}

#[test]
fn init_refuses_bad_input_and_overwrites_nothing() {
    let place = Place::new();
    for (flags, code, expected) in [
        ("--cluster a", 2, "--node"),
        ("--cluster a --node 127.0.0.1:1", 2, "an id and an address"),
        ("--cluster a --node 0=127.0.0.1:1", 2, "from 1 on"),
        ("--cluster a --node 1=127.0.0.1", 2, "a colon and a port"),
        ("--cluster a --node 1=0.0.0.0:1", 2, "where the others reach"),
        ("--cluster a --node 1=localhost:1 --node 1=localhost:2", 1, "node 1 twice"),
        ("--cluster a --node 1=localhost:1,2=LOCALHOST:1", 1, "the same address"),
        ("--cluster A\" --node 1=localhost:1", 1, "--cluster cannot be used"),
    ] {
        place.says(&format!("init --out out {flags}"), code, expected);
        assert!(!place.path("out").exists(), "{flags}");
    }
    let init = "init --cluster a --node 1=localhost:1 2=localhost:2 --out";
    fs::create_dir(place.path("out")).unwrap();
    place.says(&format!("{init} out"), 0, "out/node-2");
    let key = fs::read(place.path("out/ca/ca.key")).unwrap();
    place.says(&format!("{init} out"), 1, "is not empty");
    place.says(&format!("{init} out/ca/ca.key"), 1, "as a folder");
    place.says("dev --dir out", 1, "did not write");
    assert_eq!(fs::read(place.path("out/ca/ca.key")).unwrap(), key);
    assert_eq!(names(&place.path("out")), ["ca", "client", "node-1", "node-2"]);
}

#[test]
fn a_further_node_and_client_get_their_folders_and_status_says_who_can_stop() {
    let (place, ports) = Place::with_nodes(2);
    for file in ["out/node-1/node.toml", "out/node-2/node.toml"].map(|file| place.path(file)) {
        let access = "[access]\nadministrators = ['ops']\nreaders = ['shop']\n";
        fs::write(&file, fs::read_to_string(&file).unwrap() + access).unwrap();
    }
    let address = format!("127.0.0.1:{}", free_port());
    let like = "--like out/node-1/node.toml --out node-3";
    place.says("cert ca --cluster prod --out other", 0, "");
    for (flags, why) in [
        (format!("3={address} --ca other"), "is not the authority"),
        (format!("2={address} --ca out/ca"), "has a node 2 already"),
        (format!("3=127.0.0.1:{} --ca out/ca", ports[1]), "already"),
        (format!("3={address} --ca out/ca --etcd 1"), "--etcd needs"),
    ] {
        place.says(&format!("init node {flags} {like}"), 1, why);
        assert!(!place.path("node-3").exists());
    }
    place.says(&format!("init node 3={address} --ca out/ca {like}"), 0, &format!("member add 3 {address}"));
    place.says(&format!("init node 3={address} --ca out/ca {like}"), 1, "a new folder");
    assert!(fs::read_to_string(place.path("node-3/node.toml")).unwrap().contains(r#"readers = ["shop"]"#));
    place.says("init client ops --ca out/ca --like out/client/client.toml --out ops", 0, "ops/client.toml");

    let client = |words: &str| format!("RAFT_CLIENT_CONFIG=ops/client.toml {words}");
    let [_one, _two, three] =
        ["out/node-1", "out/node-2", "node-3"].map(|folder| place.serve(&format!("serve --config {folder}/node.toml")));
    for port in &ports {
        std::net::TcpStream::connect(("127.0.0.1", port + 2063)).expect("the metrics port");
    }
    place.says(&client("new-cluster --timeout 30s"), 0, "");
    place.comes_to_say(&client("status --can-stop 1"), "1 of 2 voters would serve");
    place.says(&client(&format!("member add 3 {address} --timeout 30s")), 0, "is a voter");
    eventually("1 can stop", || (place.run(&client("status --can-stop 1")).0 == Some(0)).then_some(()));
    drop(three);
    place.comes_to_say(&client("status --can-stop 1"), "node 3 does not answer");
    assert_ne!(place.run(&client("status --can-stop 1 --timeout 1s")).0, Some(0));
}

#[test]
fn whoever_is_used_to_etcdctl_is_told_the_command() {
    let place = Place::new();
    place.says("snapshot save file", 2, "raft-node backup FILE");
    place.says("get a --prefix", 2, "raft-node scan --prefix");
    place.says("get --prefix a", 2, "raft-node scan --prefix");
    place.says("init", 2, "--cluster");
}

#[test]
fn dev_keeps_its_data_and_leaves_no_process() {
    let place = Place::new();
    let (dev, variable, nodes) = place.dev("0");
    assert_eq!(nodes.len(), 3);
    place.says(&format!("{variable} put k kept --timeout 30s"), 0, "revision");
    place.says("dev --dir demo", 1, "a cluster is running in demo");
    kill_process(nodes[0], Signal::KILL).unwrap();
    assert!(dev.line_with("To start it again").ends_with("node-1.toml"));
    place.comes_to_say(&format!("{variable} get k"), "kept");
    assert!(dev.end(Signal::INT).success() && nodes.into_iter().all(is_gone));

    place.says("dev --dir demo --nodes 2", 1, "--nodes 3");
    let (dev, variable, nodes) = place.dev("0");
    place.comes_to_say(&format!("{variable} get k"), "kept");
    dev.end(Signal::KILL);
    eventually("the nodes end", || nodes.iter().copied().all(is_gone).then_some(()));
}

#[test]
fn dev_refuses_bad_input_and_ends_on_sigterm() {
    let (place, port) = (Place::new(), free_port());
    let taken = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let flags = format!("{} --nodes 1", port - 1);
    place.says(&format!("dev --dir demo --base-port {flags}"), 1, &format!("cannot listen on 127.0.0.1:{port}"));
    drop(taken);
    place.says("dev --dir demo --nodes 0", 2, "--nodes");
    place.says("dev --dir demo --base-port 65535", 1, "too high");
    place.says("dev --dir demo --log-level loud", 1, "--log-level");
    place.says(&format!("RAFT_NODE_LOG_FORMAT=xml dev --dir demo --base-port {flags}"), 1, "RAFT_NODE_LOG_FORMAT");
    let (dev, _, nodes) = place.dev(&flags);
    assert!(dev.end(Signal::TERM).success() && nodes.into_iter().all(is_gone));
    assert!(fs::read_to_string(place.path("demo/node-1.log")).unwrap().trim_end().ends_with("stopped"));
    fs::write(place.path("demo/cluster.json"), "{").unwrap();
    place.says("dev --dir demo", 1, "cluster.json is damaged");
}

#[test]
fn a_node_and_a_client_need_no_file() {
    let (place, ports) = Place::with_nodes(1);
    let address = format!("127.0.0.1:{}", ports[0]);
    let node = format!(
        "RAFT_NODE_ID=1 RAFT_NODE_CLUSTER=prod RAFT_NODE_DATA_DIR=var RAFT_NODE_LISTEN={address} RAFT_NODE_PEERS=1={address} \
         RAFT_NODE_TLS_CA=out/ca/ca.pem RAFT_NODE_TLS_CERT=out/node-1/node-1.pem RAFT_NODE_TLS_KEY=out/node-1/node-1.key"
    );
    let client = format!(
        "RAFT_CLIENT_CLUSTER=prod RAFT_CLIENT_NODES=1={address} RAFT_CLIENT_TLS_CA=out/ca/ca.pem \
         RAFT_CLIENT_TLS_CERT=out/client/client-admin.pem RAFT_CLIENT_TLS_KEY=out/client/client-admin.key"
    );
    for (variable, expected) in [
        ("RAFT_NODE_LOG_LEVEL=loud", "RAFT_NODE_LOG_LEVEL"),
        ("RAFT_NODE_CLUSTER=other", "prod"),
        ("RAFT_NODE_DATA_DIR=out/ca/ca.pem/data", "a file is in the way"),
        ("RAFT_NODE_TLS_KEY=out/ca/ca.key", "key"),
        ("RAFT_NODE_TLS_KEY=missing", "RAFT_NODE_TLS_KEY: `tls.key` is `missing`"),
    ] {
        place.says(&format!("{node} {variable} serve --check"), 1, expected);
    }
    place.says(&format!("{node} serve --check"), 0, "The configuration is valid");
    let beside_a_file = "RAFT_NODE_VERSION=1 serve --check --config out/node-1/node.toml";
    place.says(beside_a_file, 0, "warning: RAFT_NODE_VERSION: no setting has this variable");
    assert!(!place.path("var").exists());
    place.says(&format!("{node} new-cluster"), 0, "NEW_CLUSTER is written");
    let running = place.serve(&format!("{node} RAFT_NODE_LIMITS_MAX_VALUE_BYTES=2B serve"));
    place.comes_to_say(&format!("{client} put k v"), "revision");
    assert_eq!(place.run(&format!("{client} put k long")).0, Some(1));
    place.says(&format!("{client} RAFT_CLIENT_TIMEOUT=1 member list"), 1, "did you mean RAFT_CLIENT_TIMEOUT_MS?");
    drop(running);
    place.says(&format!("{node} recover"), 0, "the only voter already");
}

#[test]
fn there_are_completions_and_a_man_page_for_each_command() {
    let place = Place::new();
    for shell in ["zsh", "fish"] {
        place.says(&format!("completions {shell}"), 0, "base-port");
    }
    fs::write(place.path("script"), place.run("completions bash").1).unwrap();
    let complete = r#". ./script; COMP_WORDS=(raft-node member add --lea); COMP_CWORD=3
        read -ra how <<< "$(complete -p raft-node)"; "${how[-2]}" raft-node --lea add; echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", complete]).current_dir(place.path("")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "--learner\n", "{output:?}");
    place.says("man --out man", 0, "");
    for (page, expected) in
        [("raft-node", "Exit codes"), ("raft-node-serve", "check"), ("raft-node-member-add", "learner")]
    {
        assert!(fs::read_to_string(place.path(&format!("man/{page}.1"))).unwrap().contains(expected), "{page}");
    }
    place.says("man --out script", 1, "cannot write into script");
}

/// Returns a port that passes TCP connections on to `port`, as a tunnel does.
async fn forward(port: u16) -> u16 {
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", free_port())).await.unwrap();
    let forwarded = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            let Ok(mut node) = tokio::net::TcpStream::connect(("127.0.0.1", port)).await else { continue };
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut caller, &mut node).await });
        }
    });
    forwarded
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_from_init_is_reached_through_a_forwarded_tcp_port() {
    let (place, ports) = Place::with_nodes(1);
    let _node = place.serve("serve --config out/node-1/node.toml");
    let nodes = format!("RAFT_CLIENT_NODES=1=127.0.0.1:{}", forward(ports[0]).await);
    place.says(&format!("{nodes} new-cluster --config out/client/client.toml --tcp --timeout 30s"), 0, "");
    for flag in ["", "--tcp"] {
        place.comes_to_say(&format!("{nodes} status --config out/client/client.toml {flag}"), "leader");
    }
    let nowhere = format!("RAFT_CLIENT_NODES=1=127.0.0.1:{}", free_port());
    place.comes_to_say(&format!("{nowhere} status --config out/client/client.toml --tcp"), "over TCP");
}

#[test]
fn the_port_of_etcds_api_is_not_taken_for_quic() {
    let (place, port) = (Place::new(), free_port());
    place.says(&format!("init --cluster prod --out out --node 1=127.0.0.1:{port} --etcd {port}"), 0, "out/node-1");
    assert!(!fs::read_to_string(place.path("out/node-1/node.toml")).unwrap().contains("tcp"));
    place.says("RAFT_NODE_TCP=true serve --config out/node-1/node.toml", 1, "`etcd.listen` has that port");
}

#[test]
fn an_unknown_serial_is_refused_and_status_shows_who_lacks_a_revocation() {
    let (place, _) = Place::with_nodes(2);
    place.says("cert client --ca out/ca --name shop --out shop", 0, "");
    let cert_pem = fs::read_to_string(place.path("shop/client-shop.pem")).unwrap();
    let serial = raft_node::pki::Credentials { cert_pem, key_pem: String::new() }.serial().unwrap();
    let list = || fs::read(place.path("out/ca/crl.pem")).unwrap();
    let before = list();
    place.says(&format!("cert revoke --ca out/ca --serial {serial} --serial 77"), 1, "--force");
    assert_eq!(list(), before);
    place.says(&format!("cert revoke --ca out/ca --serial {serial}"), 0, "");

    fs::write(place.path("out/node-1/crl.pem"), list()).unwrap();
    let _nodes = [1, 2].map(|id| place.serve(&format!("serve --config out/node-{id}/node.toml")));
    let shows = |expected: [(u64, bool); 2]| {
        eventually("status shows the lists", || {
            let said = place.run("status --json --config out/client/client.toml").1;
            let status: serde_json::Value = serde_json::from_str(said.lines().next()?).ok()?;
            let of = |at: usize| {
                let node = &status["nodes"][at];
                node["metrics"]["crl.number"].as_u64().zip(node["lacks_newest_crl"].as_bool())
            };
            ([of(0)?, of(1)?] == expected).then_some(())
        });
    };
    shows([(2, false), (1, true)]);
    fs::write(place.path("out/node-2/crl.pem"), list()).unwrap();
    shows([(2, false), (2, false)]);
}
