//! Indices and terms after restores and recoveries.

use std::assert_matches;

use raft_core::sim::schedule::Dice;
use raft_core::{LogId, LogIndex};
use raft_node_runtime::sessions::{SessionLimits, Sessions};
use raft_storage::Engine;
use testkit::files;
use testkit::nodes::ONE;

use super::{Index, Lone, commands, write};

#[tokio::test]
async fn no_index_or_term_goes_back_in_a_sequence_of_backups_restores_and_recoveries() {
    for seed in 0..4 {
        let mut dice = Dice::new(seed, 0);
        let node = Lone::new(Index::InMeta, [Engine::RocksDb, Engine::Journal][seed as usize % 2]);
        // The name and the number of commands of each backup, and of each copy of the directory.
        let mut backups: Vec<(String, u64)> = Vec::new();
        let mut copies: Vec<(String, u64)> = Vec::new();
        let mut known = LogId::ZERO;
        let mut expected = 0;
        for step in 0..10 {
            let raft = node.start().await;
            assert_eq!(commands(&raft).await, expected, "seed {seed}, step {step}");
            let first = write(&raft).await;
            assert!(first.term > known.term && first.index > known.index, "{seed}, {step}: {first} after {known}");
            let backup = format!("backup-{step}");
            raft.back_up(node.path(&backup)).await.unwrap();
            backups.push((backup, expected + 1));
            known = write(&raft).await;
            expected += 2;
            node.stop().await;
            let copy = format!("copy-{step}");
            files::copy(&node.data_dir(), &node.path(&copy));
            copies.push((copy, expected));

            if dice.chance(1, 2) {
                let (backup, commands) = &backups[dice.pick(backups.len())];
                node.restore(&node.path(backup));
                expected = *commands;
            } else {
                let (copy, commands) = &copies[dice.pick(copies.len())];
                node.nodes.wipe(ONE);
                files::copy(&node.path(copy), &node.data_dir());
                node.recover();
                expected = *commands;
            }
        }
    }
}

#[tokio::test]
async fn a_start_finishes_an_interrupted_recovery_with_any_kind_of_machine() {
    for index in [Index::InMeta, Index::InData, Index::Compared, Index::Nowhere] {
        let node = Lone::new(index, Engine::Journal);
        let known = write(&node.start().await).await;
        node.stop().await;
        let marker = node.data_dir().join("RECOVERING");
        std::fs::write(&marker, "").unwrap();

        let raft = node.start().await;
        assert_eq!(commands(&raft).await, 1, "{index:?}");
        let next = write(&raft).await;
        assert!(next.term.is_after_recovery() && !marker.exists(), "{index:?}: {next}");
        assert_eq!(next.index.0 > known.index.0 + 1_000_000, index == Index::InMeta, "{index:?}: {next}");
        node.stop().await;
    }
}

#[tokio::test]
async fn a_machine_that_takes_no_raised_index_keeps_its_state_and_repeats_no_id_of_a_session() {
    let session_at = |term| Sessions::<u64>::new(SessionLimits::default()).register(LogId::new(term, LogIndex(9)));
    for index in [Index::InData, Index::Compared, Index::Nowhere] {
        let node = Lone::new(index, Engine::RocksDb);
        let mut raft = node.start().await;
        let mut known = write(&raft).await;
        let restores: &[bool] = if index == Index::Nowhere { &[false, false] } else { &[false, true, false] };
        for (&is_restore, expected) in restores.iter().zip(1..) {
            let backup = node.path("backup");
            if is_restore {
                raft.back_up(&backup).await.unwrap();
            }
            node.stop().await;
            if is_restore {
                node.restore(&backup);
            } else {
                node.recover();
            }
            raft = node.start().await;
            assert_eq!(commands(&raft).await, expected, "{index:?}");
            let next = write(&raft).await;
            assert_matches!(next.index.0 - known.index.0, 1..10, "{index:?}");
            assert!(session_at(next.term) > session_at(known.term), "{index:?}: {next} after {known}");
            known = next;
        }
        node.stop().await;
    }
}
