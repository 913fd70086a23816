//! The command `cert`. Keys stay with their owner.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use raft_core::NodeId;
use raft_net::{CertifiedName, TlsIdentity};
use testkit::{Exited, Run as _, program_path};

/// Runs `raft-node cert` in `dir`, with a umask that hides nothing.
fn cert(dir: &Path, arguments: &str) -> Exited {
    let script = format!("umask 000; exec \"$0\" cert {arguments}");
    Command::new("sh").arg("-c").arg(script).arg(program_path()).current_dir(dir).run()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o777
}

#[test]
fn certificates_can_be_made_on_the_command_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let cert = |arguments: &str| cert(dir.path(), &format!("{arguments} --out ."));
    cert("ca --cluster demo").assert_code(0);
    cert("node --ca . --id 7").assert_code(0);
    cert("client --ca . --name admin").assert_code(0);
    let load = |name: &str| {
        let file = |file: &str| dir.path().join(file);
        TlsIdentity::load(&file("ca.pem"), &file(&format!("{name}.pem")), &file(&format!("{name}.key")))
            .expect("usable")
    };
    assert_eq!(load("node-7").name(), &CertifiedName::node("demo", NodeId(7)));
    assert_eq!(load("client-admin").name(), &CertifiedName::client("demo", "admin"));
    cert("ca --cluster demo").assert_says(1, "exists; --force overwrites it");
    cert("client --ca . --name 'No Body'").assert_says(1, "lower-case letters");
}

#[test]
fn keys_and_their_folders_are_for_the_owner_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let made = |arguments| cert(dir.path(), arguments).assert_code(0);
    made("ca --cluster demo --out new/pki");
    made("node --ca new/pki --id 1 --out node");
    let key = dir.path().join("node/node-1.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o666)).expect("it is ours");
    made("node --ca new/pki --id 1 --out node --force");
    let modes =
        ["new", "new/pki", "node", "new/pki/ca.key", "node/node-1.key"].map(|name| mode(&dir.path().join(name)));
    assert_eq!(modes, [0o700, 0o700, 0o700, 0o600, 0o600]);
}

#[test]
fn an_authority_that_windows_has_saved_signs_and_no_complaint_shows_its_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str| dir.path().join("pki").join(name);
    cert(dir.path(), "ca --cluster demo --out pki").assert_code(0);
    let key = fs::read_to_string(file("ca.key")).expect("just made");
    for name in ["ca.pem", "ca.key", "ca.cluster"] {
        let text = format!("\u{feff}{}", fs::read_to_string(file(name)).expect("just made").replace('\n', "\r\n"));
        fs::write(file(name), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).expect("writable");
    }
    cert(dir.path(), "node --ca pki --id 1 --out pki").assert_code(0);
    let issued = TlsIdentity::load(&file("ca.pem"), &file("node-1.pem"), &file("node-1.key")).expect("it is valid");
    issued.expect_node("demo", NodeId(1)).expect("the name was read");

    let refused = |ca: &str, cause: &str| {
        let said = cert(dir.path(), &format!("client --ca {ca} --name admin --out pki")).assert_says(1, cause).text();
        assert!(!said.contains(key.lines().nth(2).expect("a key")) && !file("client-admin.key").exists(), "{said}");
    };
    refused("pki/ca.pem", "--ca takes the directory");
    fs::write(file("ca.cluster"), &key).expect("writable");
    refused("pki", "ca.cluster must hold only the cluster's name");
    fs::copy(file("node-1.key"), file("ca.key")).expect("writable");
    refused("pki", "(pki/ca.key) does not belong to certificate (pki/ca.pem)");
    fs::write(file("ca.pem"), &key).expect("writable");
    refused("pki", "(pki/ca.pem) cannot be used: it holds a private key");
}
