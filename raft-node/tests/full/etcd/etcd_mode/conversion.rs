//! etcd's data directories and snapshots, on the way here and back.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use raft_node_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest,
};
use raft_node_runtime::Raise;
use serde_json::{Value, json};
use testkit::etcd::{Api, Http, Member, initial, watch_all};
use testkit::{Cluster, Run as _, eventually, program_path};
use tokio::net::TcpStream;
use xtask_cluster::leashed;

use super::{etcdutl, listing, members, restore, save_from_etcd, start_etcd, tool};

const ROOT: &str = "--user root:root-secret";
const LEASES: [i64; 4] = [1, 1 << 40, i64::MAX, -5];

/// Puts, deletes, leases and a compaction. It ends with a delete, whose revision no key has.
async fn write_at_random(api: &Api, dice: &mut Dice) {
    for step in 0..400 {
        let key = [format!("k{}", dice.between(0, 150)).into_bytes(), [0, 0xff, b'x'].repeat(dice.pick(3))].concat();
        let lease = if dice.chance(1, 4) { LEASES[dice.pick(LEASES.len())] } else { 0 };
        let length = if dice.chance(1, 40) { dice.between(4000, 200_000) } else { dice.between(0, 200) };
        let value: Vec<u8> = (0..length).map(|at| (at * 7 + step) as u8).collect();
        if lease != 0 {
            // It may exist.
            let grant =
                raft_node_etcd_proto::etcdserverpb::LeaseGrantRequest { id: lease, ttl: 1000 + step.cast_signed() };
            let _ = api.lease().lease_grant(grant).await;
        }
        let mut kv = api.kv();
        match dice.between(0, 99) {
            0..80 => drop(
                kv.put(PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() }).await.unwrap(),
            ),
            80..98 => {
                let range_end = if dice.chance(1, 5) { [&key[..], b"5"].concat() } else { Vec::new() };
                kv.delete_range(DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false })
                    .await
                    .unwrap();
            }
            98 => drop(api.lease().lease_revoke(LeaseRevokeRequest { id: lease }).await),
            _ => drop(kv.compact(CompactionRequest { revision: api.contents().await.0, physical: true }).await),
        }
    }
    api.put("last", "").await.unwrap();
    api.kv().delete_range(DeleteRangeRequest { key: "last".into(), ..Default::default() }).await.unwrap();
}

async fn add_users_at_random(member: Member, cluster: &Cluster, dice: &mut Dice) {
    let mut lines = vec!["user add root:root-secret".to_owned(), "user add by-certificate --no-password".to_owned()];
    for n in 0..2 {
        lines.extend([format!("role add role-{n}"), format!("user add user-{n}:secret-{n}")]);
        lines.push(format!("user grant-role user-{n} role-{}", dice.pick(n + 1)));
        for range in ["", "--prefix", "--from-key"] {
            let kind = ["read", "write", "readwrite"][dice.pick(3)];
            lines.push(format!("role grant-permission role-{n} {kind} k{} {range}", dice.between(0, 150)));
        }
    }
    for line in lines.iter().map(String::as_str).chain(["user grant-role root root", "auth enable"]) {
        member.ctl(cluster, line).await;
    }
}

/// All that is carried over, as a client sees it.
async fn everything(member: Member, cluster: &Cluster) -> Value {
    let ask = async |line: &str| member.ctl(cluster, &format!("{ROOT} {line}")).await;
    let parse = |text: String| serde_json::from_str::<Value>(text.lines().last().unwrap()).unwrap();
    let keys = parse(ask("get --from-key k -w json").await);
    let mut leases = BTreeMap::new();
    for lease in LEASES {
        let mut found = parse(
            ask(&format!("lease timetolive --keys -w json -- {lease:x}").replace("fffffffffffffffb", "-5")).await,
        );
        let mut keys: Vec<_> = found["keys"].take().as_array().into_iter().flatten().map(Value::to_string).collect();
        keys.sort();
        leases.insert(lease.to_string(), json!([found["granted-ttl"], keys]));
    }
    let mut users = Vec::new();
    for line in [
        "auth status",
        "user list",
        "role list",
        "user get user-0",
        "user get user-1",
        "role get role-0",
        "role get role-1",
    ] {
        let mut lines: Vec<_> = ask(line).await.lines().map(str::to_owned).collect();
        lines.sort();
        users.push(lines);
    }
    member.ctl(cluster, "--user user-1:secret-1 user get user-1").await;
    member.ctl_fails(cluster, "--user user-1:secret-0 user get user-1", "authentication failed").await;
    assert!(keys["kvs"].as_array().unwrap().len() > 50);
    json!({ "revision": keys["header"]["revision"], "keys": keys["kvs"], "leases": leases, "users": users })
}

/// `RAFT_TEST_SEED` chooses another seed.
fn dice(stream: u64) -> Dice {
    Dice::new(std::env::var("RAFT_TEST_SEED").map_or(1, |seed| seed.parse().unwrap()), stream)
}

/// All files below a folder, with their checksums.
pub(super) fn tree(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let name = PathBuf::from(path.file_name().unwrap());
        if path.is_dir() {
            files.extend(tree(&path).into_iter().map(|(below, sum)| (name.join(below), sum)));
        } else if !path.is_symlink() {
            files.insert(name, crc32c::crc32c(&fs::read(&path).unwrap()));
        } else {
            // The placeholder cannot be read.
            files.insert(name, 0);
        }
    }
    files
}

#[tokio::test]
async fn random_keys_leases_and_users_are_equal_after_the_way_from_a_data_directory_and_back() {
    let (mut cluster, [here, back]) = members();
    let mut dice = dice(1);
    start_etcd(&mut cluster, here, "").await;
    write_at_random(&here.api(), &mut dice).await;
    add_users_at_random(here, &cluster, &mut dice).await;
    let before = everything(here, &cluster).await;
    cluster.terminate(here.node);
    let files = tree(&here.dir(&cluster).join("member"));

    cluster.start_member(here, "").await;
    assert!(everything(here, &cluster).await == before, "the contents differ");
    assert_eq!(tree(&here.dir(&cluster).join("member/member.etcd")), files);
    here.ctl(&cluster, &format!("{ROOT} auth disable")).await;
    write_at_random(&here.api(), &mut dice).await;
    here.ctl(&cluster, "auth enable").await;
    let changed = everything(here, &cluster).await;
    here.ctl(&cluster, &format!("{ROOT} snapshot save back.db")).await;

    let status: Value = serde_json::from_str(&etcdutl(&cluster, "snapshot status back.db -w json")).unwrap();
    assert_eq!(status["revision"], changed["revision"]);
    restore(&cluster, "back.db", back, &[back]);
    start_etcd(&mut cluster, back, "").await;
    assert!(everything(back, &cluster).await == changed, "the contents differ");
    back.ctl(&cluster, &format!("{ROOT} del --from-key k")).await;
}

#[tokio::test]
async fn random_keys_leases_and_users_are_equal_after_restore_and_backup() {
    let mut cluster = Cluster::prepare_for_etcd(1);
    let (mut etcds, [old, back]) = members();
    let mut dice = dice(2);
    start_etcd(&mut etcds, old, "").await;
    write_at_random(&old.api(), &mut dice).await;
    add_users_at_random(old, &cluster, &mut dice).await;
    // The native client.
    old.ctl(&cluster, &format!("{ROOT} user add admin --no-password")).await;
    old.ctl(&cluster, &format!("{ROOT} user grant-role admin root")).await;
    let before = everything(old, &cluster).await;
    old.ctl(&cluster, &format!("{ROOT} snapshot save old.db")).await;

    let sound = fs::read(cluster.path("old.db")).unwrap();
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    for (bytes, why) in [
        (&flipped[..], "SHA-256"),
        (&sound[..sound.len() - 32], "lacks a snapshot's hash"),
        (&sound[..9000], "truncated"),
    ] {
        fs::write(cluster.path("bad.db"), bytes).unwrap();
        cluster.run("restore --config node-1.toml bad.db").assert_says(1, why);
        let mut names = fs::read_dir(cluster.path("node-1.data")).unwrap();
        assert!(names.all(|entry| entry.unwrap().file_name() == "NEW_CLUSTER"));
    }
    cluster
        .run("restore --config node-1.toml old.db --bump-revision 0")
        .assert_says(0, &format!("the revision is {}", before["revision"]));
    assert_eq!(fs::read_dir(cluster.path("node-1.data/snapshots")).unwrap().count(), 0, "the data are written once");
    cluster.spawn_with_etcd(NodeId(1), "");
    let ours = Member { client: cluster.etcd_address(NodeId(1)), ..old };
    assert!(everything(ours, &cluster).await == before, "the contents differ");

    cluster.run("backup --config node-1.toml --timeout 60s --format etcd back.db").assert_says(0, "etcdutl");
    restore(&etcds, cluster.path("back.db").to_str().unwrap(), back, &[back]);
    start_etcd(&mut etcds, back, "").await;
    assert!(everything(back, &cluster).await == before, "the contents differ");
}

/// A stopped etcd whose last revision, 4, has deleted the key `gone`.
pub(super) async fn stopped_etcd(cluster: &mut Cluster, member: Member) {
    start_etcd(cluster, member, "").await;
    for line in ["put kept 1", "put gone 1", "del gone"] {
        member.ctl(cluster, line).await;
    }
    cluster.terminate(member.node);
}

#[tokio::test]
async fn a_watch_resumes_at_the_last_revision_and_etcd_does_not_start_on_converted_data() {
    let (mut cluster, [member]) = members();
    stopped_etcd(&mut cluster, member).await;
    cluster.start_member(member, "").await;
    let deleted = member.api().watch(watch_all(4)).await.next().await.events.remove(0);
    assert_eq!((deleted.r#type, &deleted.kv.unwrap().key[..]), (1, &b"gone"[..]));
    assert_eq!(member.api().watch(watch_all(3)).await.next().await.compact_revision, 4);
    assert_eq!(member.api().put("next", "").await.unwrap(), 5);
    cluster.terminate(member.node);
    assert_ne!(tool(&cluster, "etcd", &member.flags("")).start().exit_code().await, 0);
}

#[tokio::test]
async fn a_directory_that_may_lack_writes_is_refused_and_stays_as_it_is() {
    let (mut cluster, [member, other]) = members();
    let dir = member.dir(&cluster);
    let refuses = async |cluster: &Cluster, why| {
        let before = tree(&dir);
        other.refuses(cluster, "--data-dir m1", why).await;
        assert_eq!(tree(&dir), before);
    };
    stopped_etcd(&mut cluster, member).await;
    let (database, older) = (dir.join("member/snap/db"), fs::read(dir.join("member/snap/db")).unwrap());
    start_etcd(&mut cluster, member, "").await;
    member.put("later").await;
    other.refuses(&cluster, "--data-dir m1", "stop the etcd").await;
    cluster.terminate(member.node);

    let sound = fs::read(&database).unwrap();
    let mut wrong_meta = sound.clone();
    wrong_meta[50] ^= 1;
    for (bytes, why) in
        [(&older[..], "stop etcd with SIGTERM"), (&sound[..9000], "truncated"), (&wrong_meta, "corrupt")]
    {
        fs::write(&database, bytes).unwrap();
        refuses(&cluster, why).await;
    }
    fs::write(&database, sound).unwrap();
    fs::rename(dir.join("member/wal"), cluster.path("wal")).unwrap();
    refuses(&cluster, "lacks its log").await;
    other.refuses(&cluster, "--data-dir m1/member", "--data-dir is the one above it").await;
    fs::create_dir(other.dir(&cluster)).unwrap();
    std::os::unix::fs::symlink("unmounted", other.dir(&cluster).join("member")).unwrap();
    other.refuses(&cluster, "", "is a link to nothing").await;
    fs::rename(cluster.path("wal"), dir.join("member/wal")).unwrap();

    start_etcd(&mut cluster, member, "").await;
    member.ctl(&cluster, &format!("member add m2 --learner --peer-urls {}", other.url())).await;
    cluster.terminate(member.node);
    refuses(&cluster, "etcdutl snapshot restore").await;
    cluster
        .run(&format!("serve --config node-1.toml --data-dir {}", dir.display()))
        .assert_says(1, "holds the data of etcd");

    cluster.start_member(member, "--force-new-cluster").await;
    assert!(member.has("later").await && listing(&cluster, member, other).await.is_none());
    assert!(member.api().contents().await.0 > 1_000_000_000, "the other member may know later revisions");
}

#[tokio::test]
async fn keys_of_v2_in_the_log_or_in_a_snapshot_are_left_out_only_on_request() {
    for flags in ["--enable-v2", "--enable-v2 --snapshot-count 1"] {
        let (mut cluster, [member]) = members();
        start_etcd(&mut cluster, member, flags).await;
        let requests =
            [("PUT /v2/keys/a?value=1", 201), ("PUT /v2/keys/net/b?value=1", 201), ("DELETE /v2/keys/a", 200)];
        for (request, status) in requests {
            assert_eq!(Http::send(member.client, request, "").await.status, status, "{request}");
        }
        for key in ["one", "two", "kept"] {
            member.put(key).await;
        }
        cluster.terminate(member.node);
        let before = tree(&member.dir(&cluster));
        member.refuses(&cluster, "", "keys of the unsupported API v2, such as `/net/b`").await;
        assert_eq!(tree(&member.dir(&cluster)), before);
        cluster.start_member(member, "--v2-deprecation=write-only-skip-check").await;
        assert!(member.has("kept").await);
    }
}

#[tokio::test]
async fn a_bumped_revision_is_raised_further_and_data_that_etcd_calls_corrupt_are_refused() {
    let (mut cluster, [old, member]) = members();
    start_etcd(&mut cluster, old, "").await;
    old.put("a").await;
    old.ctl(&cluster, "snapshot save old.db").await;
    let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: AlarmType::Corrupt.into() };
    old.api().maintenance().alarm(alarm).await.unwrap();
    cluster.terminate(old.node);
    old.refuses(&cluster, "", "the alarm CORRUPT").await;

    let beyond_the_clock = 1_i64 << 50;
    restore(&cluster, &format!("old.db --bump-revision {beyond_the_clock} --mark-compacted"), member, &[member]);
    cluster.start_member(member, "").await;
    assert!(member.has("a").await);
    assert!(member.api().put("b", "").await.unwrap() > beyond_the_clock + 1_000_000_000);
}

#[tokio::test]
async fn a_force_flag_that_is_left_in_a_unit_does_not_split_restored_members() {
    let (mut cluster, [old, one, two]) = members();
    save_from_etcd(&mut cluster, old, "").await;
    for member in [one, two] {
        restore(&cluster, "old.db", member, &[one, two]);
    }
    cluster.spawn_member(one, "--force-new-cluster");
    cluster.prints(one.node, "--force-new-cluster has no effect").await;
    cluster.start_member(two, "").await;
    one.ready().await;
    one.put("shared").await;
    assert!(two.has("kept").await && two.has("shared").await);
}

#[tokio::test]
async fn restored_members_serve_only_after_one_raise_that_all_share() {
    let (mut cluster, [old, one, two, three]) = members();
    let restored = [one, two, three];
    save_from_etcd(&mut cluster, old, "").await;
    let by_the_clock = Raise::as_of_now().revision(2);
    for member in restored {
        restore(&cluster, "old.db", member, &restored);
    }
    // Without a quorum nothing is raised, and a crash does not lose the mark.
    for _ in 0..2 {
        cluster.spawn_member(one, "");
        cluster.prints(one.node, "once a leader has raised the revision").await;
        assert!(TcpStream::connect(one.client).await.is_err());
        cluster.kill(one.node);
    }

    restored.into_iter().for_each(|member| cluster.spawn_member(member, ""));
    let mut revisions = Vec::new();
    for member in restored {
        let header = eventually("the member answers", async || member.api().status().await).await.header.unwrap();
        assert!(raft_core::Term(header.raft_term).is_after_recovery(), "{header:?}");
        revisions.push(header.revision);
    }
    let raised = revisions[0];
    assert!(raised >= by_the_clock && revisions == [raised; 3], "{revisions:?}");
    assert_eq!(two.api().ready().await.get("kept").await.unwrap().mod_revision, 2);
    assert_eq!(two.api().watch(watch_all(3)).await.next().await.compact_revision, raised);

    restored.iter().for_each(|member| cluster.kill(member.node));
    restored.into_iter().for_each(|member| cluster.spawn_member(member, ""));
    assert_eq!(three.api().ready().await.contents().await.0, raised);
}

/// Makes a data directory as `etcdctl snapshot restore` of etcd 3.4 does: only the log and the file `*.snap` have the
/// `founders`. The database lists the members of the directory of `former`, which was restored from the same file.
fn restore_with_stale_members(cluster: &Cluster, file: &str, member: Member, founders: &[Member], former: Member) {
    restore(cluster, file, member, founders);
    fs::copy(former.dir(cluster).join("member/snap/db"), member.dir(cluster).join("member/snap/db")).unwrap();
}

#[tokio::test]
async fn founders_are_those_of_the_log_and_not_those_of_the_database() {
    let (mut cluster, [old, former, other, one, two]) = members();
    save_from_etcd(&mut cluster, old, "").await;
    // With as many founders, so that the database has applied as many entries.
    restore(&cluster, "old.db", former, &[former, other]);
    for member in [one, two] {
        restore_with_stale_members(&cluster, "old.db", member, &[one, two], former);
    }
    // Without its file `*.snap`, etcd finds the same members by replaying the log.
    fs::remove_file(two.dir(&cluster).join("member/snap/0000000000000001-0000000000000002.snap")).unwrap();
    cluster.spawn_member(one, "");
    cluster.spawn_member(two, "");
    one.put("new").await;
    assert!(two.has("kept").await && two.has("new").await);
    assert!(listing(&cluster, one, two).await.is_some() && listing(&cluster, one, former).await.is_none());
}

#[tokio::test]
async fn a_member_that_etcd_has_left_alone_is_converted() {
    // With the first count, the changes are only in the log. With the second, most are in a file `*.snap`.
    for count in ["--snapshot-count 1000", "--snapshot-count 2"] {
        let (mut cluster, [member, learner, rejected, voter]) = members();
        let add = |new: Member, flag| format!("member add {} {flag} --peer-urls {}", new.name, new.url());
        start_etcd(&mut cluster, member, count).await;
        let added = member.ctl(&cluster, &add(learner, "--learner")).await;
        member.ctl_fails(&cluster, &add(rejected, "--learner"), "too many learner").await;
        let id = added.split_whitespace().skip_while(|word| *word != "Member").nth(1).unwrap();
        member.ctl(&cluster, &format!("member remove {id}")).await;
        member.ctl(&cluster, &add(voter, "")).await;
        cluster.terminate(member.node);
        member.refuses(&cluster, "", "one of several members").await;

        start_etcd(&mut cluster, member, &format!("{count} --force-new-cluster")).await;
        member.put("kept").await;
        cluster.terminate(member.node);
        cluster.start_member(member, "").await;
        assert!(member.has("kept").await && listing(&cluster, member, voter).await.is_none(), "{count}");
    }
}

#[tokio::test]
async fn a_directory_that_lists_no_member_does_not_begin_alone() {
    let (mut cluster, [old, member]) = members();
    start_etcd(&mut cluster, old, "").await;
    old.put("kept").await;
    cluster.terminate(old.node);
    // `etcdutl backup` takes the members out of the log, and its result is for `--force-new-cluster` only.
    etcdutl(&cluster, &format!("backup --with-v3 --data-dir {} --backup-dir {}", old.name, member.name));
    member.refuses(&cluster, "", "one of several members").await;
    cluster.start_member(member, "--force-new-cluster").await;
    assert!(member.has("kept").await);
}

/// Each step of a conversion ends with a sync.
#[tokio::test]
async fn a_conversion_that_is_killed_at_any_sync_is_finished_or_undone_at_the_next_start() {
    let (mut cluster, [member]) = members();
    let dir = member.dir(&cluster);
    stopped_etcd(&mut cluster, member).await;
    fs::rename(&dir, cluster.path("original")).unwrap();
    let (mut undone, mut finished) = (0, 0);
    for sync in 1.. {
        testkit::files::copy(&cluster.path("original"), &dir);
        let mut strace = leashed("strace");
        strace.args([
            "-f",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync",
            "-e",
            &format!("inject=fsync:signal=KILL:when={sync}"),
        ]);
        // Without a tracer that is killed, the node would live on.
        strace.args(["setpriv", "--pdeathsig", "KILL"]).arg(program_path()).arg("etcd");
        strace.args(member.flags("").split_whitespace()).current_dir(cluster.dir());
        let mut killed = strace.start();
        let is_converted = eventually("it is killed, or has converted", async || {
            let is_converted = killed.output().contains("are converted");
            (is_converted || killed.exited().is_some()).then_some(is_converted)
        })
        .await;
        if is_converted {
            break;
        }
        if dir.join("member/CONVERTING").exists() {
            *if dir.join("member/member.etcd/snap").exists() { &mut finished } else { &mut undone } += 1;
        }
        cluster.start_member(member, "").await;
        let (revision, keys) = member.api().contents().await;
        assert_eq!((revision, keys.len(), &keys[0].key[..]), (4, 1, &b"kept"[..]), "sync {sync}");
        assert_eq!(tree(&dir.join("member/member.etcd")), tree(&cluster.path("original/member")));
        assert!(dir.join("member/wal").is_dir() && !dir.join("member/CONVERTING").exists());
        cluster.kill(member.node);
        fs::remove_dir_all(&dir).unwrap();
    }
    assert!(undone >= 5 && finished >= 2, "{undone} and {finished}");
}

#[tokio::test]
async fn founders_form_a_cluster_only_with_those_that_restore_the_same_snapshot() {
    let (mut cluster, [old, one, two, three]) = members();
    let founders = [one, two, three];
    start_etcd(&mut cluster, old, "").await;
    for (key, file) in [("first", "first.db"), ("second", "second.db")] {
        old.put(key).await;
        old.ctl(&cluster, &format!("snapshot save {file}")).await;
    }
    for (member, file) in [(one, "second.db"), (two, "second.db"), (three, "first.db")] {
        restore(&cluster, file, member, &founders);
    }
    // As with etcd, the restored directory says who the founders are.
    founders.into_iter().for_each(|member| cluster.spawn_member(member, ""));
    two.put("third").await;
    assert!(one.has("second").await && one.has("third").await);
    for member in [one, three] {
        cluster.prints(member.node, "bootstrapped with different data").await;
    }
    assert_eq!(three.metric("etcd_server_has_leader").await, Some(0));

    cluster.kill(three.node);
    fs::remove_dir_all(three.dir(&cluster)).unwrap();
    cluster.spawn_member(three, &initial(&founders));
    cluster.prints(three.node, "bootstrapped with different data").await;
    cluster.kill(three.node);
    fs::remove_dir_all(three.dir(&cluster)).unwrap();
    restore(&cluster, "second.db", three, &founders);
    cluster.start_member(three, "").await;
    assert!(three.has("third").await);
}
