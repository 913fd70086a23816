//! Loads and faults on the real etcd.

use super::*;
use crate::run::Bench;
use crate::scenario::{Load, Place, Repetition, Settings, Traffic};
use crate::target::Target;

#[test]
fn it_is_started_and_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let etcd = Etcd::start(&program(None).unwrap(), &dir.path().join("etcd"), 3, Network::Loopback).unwrap();
        assert!(etcd.version().starts_with("3."), "{}", etcd.version());
        let bench = Bench::of(Target::Etcd(etcd.into()));
        let settings = Settings { seconds: 0.3, warm_up_seconds: 0.1, value_size: 256, keys: 10, connections: 2 };
        let few = Load::Closed { clients: 3 };
        let gets = |consistency, at| Traffic::Reads { percent: 100, consistency, at };
        let empty = repeated(&bench, gets(Consistency::Stale, Place::Leader), few, &settings).await;
        assert!(format!("{:#}", empty.unwrap_err()).contains("a value was not found"));
        bench.fill_keys(settings.keys, settings.value_size).await.unwrap();
        for at in [Place::Leader, Place::Followers] {
            // Only the linearizable ones need the other members.
            let between = async |consistency| {
                repeated(&bench, gets(consistency, at), few, &settings).await.unwrap().peer_bytes.unwrap()
            };
            let (fresh, stale) = (between(Consistency::Linearizable).await, between(Consistency::Stale).await);
            assert!(fresh > 2.0 * stale, "{at:?}: {fresh} {stale}");
        }
        for load in [few, Load::Open { rate: 50 }] {
            let found = repeated(&bench, Traffic::Writes, load, &settings).await.unwrap();
            assert!(found.operations > 0 && found.latency.p50 > 0.0 && found.failures() == 0, "{found:?}");
            assert!(found.fsyncs.is_some_and(|syncs| syncs > 0.1), "{found:?}");
            assert!(found.peer_bytes.is_some_and(|bytes| bytes > 256.0), "{found:?}");
            assert!(found.node_cpu.is_some() && found.resident.is_some_and(|bytes| bytes > 1 << 20), "{found:?}");
        }
        bench.close().await;
    });
}

#[test]
fn a_member_that_was_killed_comes_back_with_what_it_missed() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let etcd = Rc::new(Etcd::start(&program(None).unwrap(), dir.path(), 3, Network::Loopback).unwrap());
        let bench = Bench::of(Target::Etcd(etcd.clone()));
        let leader = bench.leadership().await.unwrap().leader;
        let follower = bench.others(leader)[0];
        etcd.kill(follower).unwrap();
        assert!(etcd.applied_index(follower).await.is_err());
        let burst = bench.burst(leader, 8, 256, Duration::ZERO).await.unwrap();
        assert!(burst.done >= 8 && burst.latency.p50 > 0.0, "{burst:?}");
        let missed = etcd.applied_index(leader).await.unwrap();
        etcd.spawn(follower).unwrap();
        let caught_up = async {
            while !etcd.applied_index(follower).await.is_ok_and(|index| index >= missed) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(2), caught_up).await.unwrap();
    });
}

/// Makes a repetition, and tries again if it fails: on a busy machine an election may spoil it.
async fn repeated(bench: &Bench, traffic: Traffic, load: Load, settings: &Settings) -> Result<Repetition> {
    for number in 1..5 {
        if let Ok(found) = bench.repetition(traffic, load, settings, number).await {
            return Ok(found);
        }
    }
    bench.repetition(traffic, load, settings, 0).await
}
