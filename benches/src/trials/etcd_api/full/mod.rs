//! The loads and the upkeep on the real etcd.

use clap::{Parser as _, ValueEnum as _};

use super::upkeep::Cost;
use super::*;
use crate::trials::Trial;

#[test]
fn etcd_passes_the_checks_of_every_load() {
    let line = "raft-load etcd-api --program none --dir none --seconds 0.1 --rate 100";
    let crate::Cli::Trial(Trial::EtcdApi(args)) = crate::Cli::parse_from(line.split(' ')) else { panic!("{line}") };
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let mut side = Side::etcd(&etcd::program(None).unwrap(), dir.path(), 1100).await.unwrap();
        let (pids, before) = (side.pids(), side.client(None, 0).await.unwrap().revision().await.unwrap());
        for &load in EtcdLoad::value_variants() {
            let found = measure(&args, &mut side, (load, 0), &pids, |note| eprintln!("{note}")).await.unwrap();
            assert!(!found.errors.contains_key(client::WRONG), "{load:?}: {found:?}");
            // On a slow machine the other loads may finish nothing in the measured time.
            assert!(load != EtcdLoad::List || found.operations >= 3, "{found:?}");
        }
        let client = side.client(None, 0).await.unwrap();
        assert!(client.revision().await.unwrap() > before + 256);
        // The values are no longer the first ones.
        assert_eq!(client.list(0..1100).await, None);
    });
}

#[test]
fn etcd_is_restarted_backed_up_and_given_a_new_member() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let mut side = Side::etcd(&etcd::program(None).unwrap(), dir.path(), 1100).await.unwrap();
        assert!(Cost::Disk.measure(&mut side).await.unwrap().unwrap() > 1.1, "the values alone have 1.1 MB");
        for cost in [Cost::Restart, Cost::Backup, Cost::NewMember] {
            cost.measure(&mut side).await.unwrap();
        }
        // The list asks each member for a page.
        assert!(side.client(None, 0).await.unwrap().list(0..1100).await.is_some());
    });
}
