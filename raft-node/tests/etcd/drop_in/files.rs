//! etcd's data directories and snapshots, on the way here and back.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_core::sim::schedule::Dice;
use raft_node_etcd_proto::etcdserverpb::alarm_request::AlarmAction;
use raft_node_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest, StatusRequest,
};
use raft_node_runtime::Raise;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use xtask_cluster::leashed;

use super::{Member, etcdutl, initial, members, restore, terminate};
use crate::client::{Api, Http, watch_all};
use crate::cluster::{Folder, Nodes, eventually, program};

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

async fn add_users_at_random(member: &Member, folder: &Folder, dice: &mut Dice) {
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
        member.ctl(folder, line).await;
    }
}

/// All that is carried over, as a client sees it.
async fn everything(member: &Member, folder: &Folder) -> Value {
    let ask = async |line: &str| member.ctl(folder, &format!("{ROOT} {line}")).await;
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
    member.ctl(folder, "--user user-1:secret-1 user get user-1").await;
    member.ctl_fails(folder, "--user user-1:secret-0 user get user-1", "authentication failed").await;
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
    let (folder, [here, back], mut dice) = (Folder::new(), members(), dice(1));
    let etcd = here.serve_etcd(&folder, "").await;
    write_at_random(&here.api(), &mut dice).await;
    add_users_at_random(&here, &folder, &mut dice).await;
    let before = everything(&here, &folder).await;
    terminate(etcd).await;
    let files = tree(&here.dir(&folder).join("member"));

    let _ours = here.serve(&folder, "").await;
    assert!(everything(&here, &folder).await == before, "the contents differ");
    assert_eq!(tree(&here.dir(&folder).join("member/member.etcd")), files);
    here.ctl(&folder, &format!("{ROOT} auth disable")).await;
    write_at_random(&here.api(), &mut dice).await;
    here.ctl(&folder, "auth enable").await;
    let changed = everything(&here, &folder).await;
    here.ctl(&folder, &format!("{ROOT} snapshot save back.db")).await;

    let status: Value = serde_json::from_str(&etcdutl(&folder, "snapshot status back.db -w json")).unwrap();
    assert_eq!(status["revision"], changed["revision"]);
    restore(&folder, "back.db", &back, &[&back]);
    let _etcd = back.serve_etcd(&folder, "").await;
    assert!(everything(&back, &folder).await == changed, "the contents differ");
    back.ctl(&folder, &format!("{ROOT} del --from-key k")).await;
}

#[tokio::test]
async fn random_keys_leases_and_users_are_equal_after_restore_and_backup() {
    let (mut nodes, [old, back], mut dice) = (Nodes::new(1), members(), dice(2));
    let _old = old.serve_etcd(&nodes.folder, "").await;
    write_at_random(&old.api(), &mut dice).await;
    add_users_at_random(&old, &nodes.folder, &mut dice).await;
    // The native client.
    old.ctl(&nodes.folder, &format!("{ROOT} user add admin --no-password")).await;
    old.ctl(&nodes.folder, &format!("{ROOT} user grant-role admin root")).await;
    let before = everything(&old, &nodes.folder).await;
    old.ctl(&nodes.folder, &format!("{ROOT} snapshot save old.db")).await;

    nodes.cluster.configure(1, &nodes.cluster.addresses, "").unwrap();
    let sound = fs::read(nodes.folder.path("old.db")).unwrap();
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    for (bytes, why) in
        [(&flipped[..], "SHA-256"), (&sound[..sound.len() - 32], "lacks the hash"), (&sound[..9000], "cut off")]
    {
        fs::write(nodes.folder.path("bad.db"), bytes).unwrap();
        nodes.folder.says("restore --config node-1.toml bad.db", 1, why);
        let mut names = fs::read_dir(nodes.folder.path("node-1.data")).unwrap();
        assert!(names.all(|entry| entry.unwrap().file_name() == "NEW_CLUSTER"));
    }
    nodes.folder.says(
        "restore --config node-1.toml old.db --bump-revision 0",
        0,
        &format!("the revision is {}", before["revision"]),
    );
    assert_eq!(
        fs::read_dir(nodes.folder.path("node-1.data/snapshots")).unwrap().count(),
        0,
        "the data are written once"
    );
    nodes.serve(1, "");
    let ours = Member { client: nodes.address(1), ..old.clone() };
    assert!(everything(&ours, &nodes.folder).await == before, "the contents differ");

    nodes.folder.says("backup --config node-1.toml --timeout 60s --format etcd back.db", 0, "etcdutl");
    restore(&nodes.folder, "back.db", &back, &[&back]);
    let _back = back.serve_etcd(&nodes.folder, "").await;
    assert!(everything(&back, &nodes.folder).await == before, "the contents differ");
}

/// A stopped etcd whose last revision, 4, has deleted the key `gone`.
pub(super) async fn stopped_etcd(folder: &Folder, member: &Member) {
    let etcd = member.serve_etcd(folder, "").await;
    for line in ["put kept 1", "put gone 1", "del gone"] {
        member.ctl(folder, line).await;
    }
    terminate(etcd).await;
}

#[tokio::test]
async fn a_watch_resumes_at_the_last_revision_and_etcd_does_not_start_on_converted_data() {
    let (folder, [member]) = (Folder::new(), members());
    stopped_etcd(&folder, &member).await;
    let ours = member.serve(&folder, "").await;
    let deleted = member.api().watch(watch_all(4)).await.next().await.events.remove(0);
    assert_eq!((deleted.r#type, &deleted.kv.unwrap().key[..]), (1, &b"gone"[..]));
    assert_eq!(member.api().watch(watch_all(3)).await.next().await.compact_revision, 4);
    assert_eq!(member.api().put("next", "").await.unwrap(), 5);
    terminate(ours).await;
    assert_ne!(member.start_etcd(&folder, "").exit_code().await, Some(0));
}

#[tokio::test]
async fn a_directory_that_may_lack_writes_is_refused_and_stays_as_it_is() {
    let (folder, [member, other]) = (Folder::new(), members());
    let dir = member.dir(&folder);
    let refuses = async |why| {
        let before = tree(&dir);
        other.refuses(&folder, "--data-dir m1", why).await;
        assert_eq!(tree(&dir), before);
    };
    stopped_etcd(&folder, &member).await;
    let (database, older) = (dir.join("member/snap/db"), fs::read(dir.join("member/snap/db")).unwrap());
    let etcd = member.serve_etcd(&folder, "").await;
    member.put("later").await;
    other.refuses(&folder, "--data-dir m1", "stop the etcd").await;
    terminate(etcd).await;

    let sound = fs::read(&database).unwrap();
    let mut wrong_meta = sound.clone();
    wrong_meta[50] ^= 1;
    for (bytes, why) in [(&older[..], "stop that with SIGTERM"), (&sound[..9000], "cut off"), (&wrong_meta, "damaged")]
    {
        fs::write(&database, bytes).unwrap();
        refuses(why).await;
    }
    fs::write(&database, sound).unwrap();
    fs::rename(dir.join("member/wal"), folder.path("wal")).unwrap();
    refuses("lacks its log").await;
    other.refuses(&folder, "--data-dir m1/member", "--data-dir is the one above it").await;
    fs::create_dir(other.dir(&folder)).unwrap();
    std::os::unix::fs::symlink("unmounted", other.dir(&folder).join("member")).unwrap();
    other.refuses(&folder, "", "is a link to nothing").await;
    fs::rename(folder.path("wal"), dir.join("member/wal")).unwrap();

    let etcd = member.serve_etcd(&folder, "").await;
    member.ctl(&folder, &format!("member add m2 --learner --peer-urls {}", other.url())).await;
    terminate(etcd).await;
    refuses("etcdutl snapshot restore").await;
    let nodes = Nodes::new(1);
    nodes.cluster.configure(1, &nodes.cluster.addresses, "").unwrap();
    nodes.folder.says(&format!("serve --config node-1.toml --data-dir {}", dir.display()), 1, "holds the data of etcd");

    let _ours = member.serve(&folder, "--force-new-cluster").await;
    assert!(member.has("later").await && member.listing(&folder, &other).await.is_none());
    assert!(member.api().contents().await.0 > 1_000_000_000, "the other member may know later revisions");
}

#[tokio::test]
async fn keys_of_v2_in_the_log_or_in_a_snapshot_are_left_out_only_on_request() {
    for flags in ["--enable-v2", "--enable-v2 --snapshot-count 1"] {
        let (folder, [member]) = (Folder::new(), members());
        let etcd = member.serve_etcd(&folder, flags).await;
        let requests =
            [("PUT /v2/keys/a?value=1", 201), ("PUT /v2/keys/net/b?value=1", 201), ("DELETE /v2/keys/a", 200)];
        for (request, status) in requests {
            assert_eq!(Http::send(member.client, request, "").await.status, status, "{request}");
        }
        for key in ["one", "two", "kept"] {
            member.put(key).await;
        }
        terminate(etcd).await;
        let before = tree(&member.dir(&folder));
        member.refuses(&folder, "", "keys of the API v2, such as `/net/b`").await;
        assert_eq!(tree(&member.dir(&folder)), before);
        let _ours = member.serve(&folder, "--v2-deprecation=write-only-skip-check").await;
        assert!(member.has("kept").await);
    }
}

#[tokio::test]
async fn a_bumped_revision_is_raised_further_and_data_that_etcd_calls_corrupt_are_refused() {
    let (folder, [old, member]) = (Folder::new(), members());
    let etcd = old.serve_etcd(&folder, "").await;
    old.put("a").await;
    old.ctl(&folder, "snapshot save old.db").await;
    let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: AlarmType::Corrupt.into() };
    old.api().maintenance().alarm(alarm).await.unwrap();
    terminate(etcd).await;
    old.refuses(&folder, "", "the alarm CORRUPT").await;

    let beyond_the_clock = 1_i64 << 50;
    restore(&folder, &format!("old.db --bump-revision {beyond_the_clock} --mark-compacted"), &member, &[&member]);
    let _ours = member.serve(&folder, "").await;
    assert!(member.has("a").await);
    assert!(member.api().put("b", "").await.unwrap() > beyond_the_clock + 1_000_000_000);
}

#[tokio::test]
async fn a_force_flag_that_is_left_in_a_unit_does_not_split_restored_members() {
    let (folder, [old, one, two]) = (Folder::new(), members());
    let etcd = old.serve_etcd(&folder, "").await;
    old.put("kept").await;
    old.ctl(&folder, "snapshot save old.db").await;
    terminate(etcd).await;
    for member in [&one, &two] {
        restore(&folder, "old.db", member, &[&one, &two]);
    }
    let first = one.start(&folder, "--force-new-cluster");
    first.prints("--force-new-cluster has no effect").await;
    let _two = two.serve(&folder, "").await;
    one.ready().await;
    one.put("shared").await;
    assert!(two.has("kept").await && two.has("shared").await);
}

#[tokio::test]
async fn restored_members_serve_only_after_one_raise_that_all_share() {
    let (folder, [old, one, two, three]) = (Folder::new(), members());
    let restored = [&one, &two, &three];
    let etcd = old.serve_etcd(&folder, "").await;
    old.put("kept").await;
    old.ctl(&folder, "snapshot save old.db").await;
    terminate(etcd).await;
    let by_the_clock = Raise::as_of_now().revision(2);
    for member in restored {
        restore(&folder, "old.db", member, &restored);
    }
    // Without a quorum nothing is raised, and a crash does not lose the mark.
    for _ in 0..2 {
        let alone = one.start(&folder, "");
        alone.prints("once a leader has raised the revision").await;
        assert!(TcpStream::connect(one.client).await.is_err());
        drop(alone);
    }

    let running = restored.map(|member| member.start(&folder, ""));
    let mut revisions = Vec::new();
    for member in restored {
        let status = async || member.api().maintenance().status(StatusRequest {}).await.ok();
        let header = eventually("the member answers", status).await.into_inner().header.unwrap();
        assert!(raft_core::Term(header.raft_term).is_after_recovery(), "{header:?}");
        revisions.push(header.revision);
    }
    let raised = revisions[0];
    assert!(raised >= by_the_clock && revisions == [raised; 3], "{revisions:?}");
    assert_eq!(two.api().ready().await.get("kept").await.unwrap().mod_revision, 2);
    assert_eq!(two.api().watch(watch_all(3)).await.next().await.compact_revision, raised);

    drop(running);
    let _running = restored.map(|member| member.start(&folder, ""));
    assert_eq!(three.api().ready().await.contents().await.0, raised);
}

/// Makes a data directory as `etcdctl snapshot restore` of etcd 3.4 does: only the log and the file `*.snap` have the
/// `founders`. The database lists the members of the directory of `former`, which was restored from the same file.
fn restore_with_stale_members(folder: &Folder, file: &str, member: &Member, founders: &[&Member], former: &Member) {
    restore(folder, file, member, founders);
    fs::copy(former.dir(folder).join("member/snap/db"), member.dir(folder).join("member/snap/db")).unwrap();
}

#[tokio::test]
async fn founders_are_those_of_the_log_and_not_those_of_the_database() {
    let (folder, [old, former, other, one, two]) = (Folder::new(), members());
    let etcd = old.serve_etcd(&folder, "").await;
    old.put("kept").await;
    old.ctl(&folder, "snapshot save old.db").await;
    terminate(etcd).await;
    // With as many founders, so that the database has applied as many entries.
    restore(&folder, "old.db", &former, &[&former, &other]);
    for member in [&one, &two] {
        restore_with_stale_members(&folder, "old.db", member, &[&one, &two], &former);
    }
    // Without its file `*.snap`, etcd finds the same members by replaying the log.
    fs::remove_file(two.dir(&folder).join("member/snap/0000000000000001-0000000000000002.snap")).unwrap();
    let _running = [&one, &two].map(|member| member.start(&folder, ""));
    one.put("new").await;
    assert!(two.has("kept").await && two.has("new").await);
    assert!(one.listing(&folder, &two).await.is_some() && one.listing(&folder, &former).await.is_none());
}

#[tokio::test]
async fn a_member_that_etcd_has_left_alone_is_converted() {
    // With the first count, the changes are only in the log. With the second, most are in a file `*.snap`.
    for count in ["--snapshot-count 1000", "--snapshot-count 2"] {
        let (folder, [member, learner, rejected, voter]) = (Folder::new(), members());
        let add = |new: &Member, flag| format!("member add {} {flag} --peer-urls {}", new.name, new.url());
        let etcd = member.serve_etcd(&folder, count).await;
        let added = member.ctl(&folder, &add(&learner, "--learner")).await;
        member.ctl_fails(&folder, &add(&rejected, "--learner"), "too many learner").await;
        let id = added.split_whitespace().skip_while(|word| *word != "Member").nth(1).unwrap();
        member.ctl(&folder, &format!("member remove {id}")).await;
        member.ctl(&folder, &add(&voter, "")).await;
        terminate(etcd).await;
        member.refuses(&folder, "", "one of several members").await;

        let etcd = member.serve_etcd(&folder, &format!("{count} --force-new-cluster")).await;
        member.put("kept").await;
        terminate(etcd).await;
        let _ours = member.serve(&folder, "").await;
        assert!(member.has("kept").await && member.listing(&folder, &voter).await.is_none(), "{count}");
    }
}

#[tokio::test]
async fn a_directory_that_lists_no_member_does_not_begin_alone() {
    let (folder, [old, member]) = (Folder::new(), members());
    let etcd = old.serve_etcd(&folder, "").await;
    old.put("kept").await;
    terminate(etcd).await;
    // `etcdutl backup` takes the members out of the log, and its result is for `--force-new-cluster` only.
    etcdutl(&folder, &format!("backup --with-v3 --data-dir {} --backup-dir {}", old.name, member.name));
    member.refuses(&folder, "", "one of several members").await;
    let _ours = member.serve(&folder, "--force-new-cluster").await;
    assert!(member.has("kept").await);
}

/// Each step of a conversion ends with a sync.
#[tokio::test]
async fn a_conversion_that_is_killed_at_any_sync_is_finished_or_undone_at_the_next_start() {
    let (folder, [member]) = (Folder::new(), members());
    let dir = member.dir(&folder);
    stopped_etcd(&folder, &member).await;
    fs::rename(&dir, folder.path("original")).unwrap();
    let (mut undone, mut finished) = (0, 0);
    for sync in 1.. {
        let mut copy = Command::new("cp");
        assert!(
            copy.args(["-a", "--sparse=always"]).args([&folder.path("original"), &dir]).status().unwrap().success()
        );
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
        strace.args(["setpriv", "--pdeathsig", "KILL"]).arg(program()).arg("etcd");
        strace.args(member.flags("").split_whitespace()).current_dir(folder.path(""));
        let mut killed = folder.spawn(strace);
        let is_converted = eventually("it is killed, or has converted", async || {
            let is_converted = killed.output().contains("are converted");
            (is_converted || killed.process.try_wait().unwrap().is_some()).then_some(is_converted)
        })
        .await;
        if is_converted {
            break;
        }
        if dir.join("member/CONVERTING").exists() {
            *if dir.join("member/member.etcd/snap").exists() { &mut finished } else { &mut undone } += 1;
        }
        let ours = member.serve(&folder, "").await;
        let (revision, keys) = member.api().contents().await;
        assert_eq!((revision, keys.len(), &keys[0].key[..]), (4, 1, &b"kept"[..]), "sync {sync}");
        assert_eq!(tree(&dir.join("member/member.etcd")), tree(&folder.path("original/member")));
        assert!(dir.join("member/wal").is_dir() && !dir.join("member/CONVERTING").exists());
        drop(ours);
        fs::remove_dir_all(&dir).unwrap();
    }
    assert!(undone >= 5 && finished >= 2, "{undone} and {finished}");
}

#[tokio::test]
async fn founders_form_a_cluster_only_with_those_that_restore_the_same_snapshot() {
    let (folder, [old, one, two, three]) = (Folder::new(), members());
    let (founders, _old) = ([&one, &two, &three], old.serve_etcd(&folder, "").await);
    for (key, file) in [("first", "first.db"), ("second", "second.db")] {
        old.put(key).await;
        old.ctl(&folder, &format!("snapshot save {file}")).await;
    }
    for (member, file) in [(&one, "second.db"), (&two, "second.db"), (&three, "first.db")] {
        restore(&folder, file, member, &founders);
    }
    // As with etcd, the restored directory says who the founders are.
    let [first, _second, third] = founders.map(|member| member.start(&folder, ""));
    two.put("third").await;
    assert!(one.has("second").await && one.has("third").await);
    for running in [&first, &third] {
        running.prints("they have begun with different data").await;
    }
    assert_eq!(three.metric("etcd_server_has_leader").await, Some(0));

    drop(third);
    fs::remove_dir_all(three.dir(&folder)).unwrap();
    let empty = three.start(&folder, &initial(&founders));
    empty.prints("they have begun with different data").await;
    drop(empty);
    fs::remove_dir_all(three.dir(&folder)).unwrap();
    restore(&folder, "second.db", &three, &founders);
    let _third = three.serve(&folder, "").await;
    assert!(three.has("third").await);
}
