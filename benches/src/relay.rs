//! What a lone write takes without Raft: threads that pass on 256 bytes and sync them, and do nothing else.
//!
//! This takes longer than the reference of [`Floors`](crate::floors::Floors), which adds up steps that were measured one
//! by one, and the round trips without a pause between them. Here each thread has slept through a sync before its turn
//! comes, and all need the same few processors.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use quinn::{RecvStream, SendStream};
use raft_core::NodeId;
use raft_net::{ClientEndpoint, Limits, TlsIdentity};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;

use crate::floors::SIZE;
use crate::prepared::Prepared;
use crate::stream::{self, Message, Names};

const LEADER: NodeId = NodeId(1);

/// Measures lone writes without Raft for `time`, one after the other.
///
/// A client sends 256 bytes to a leader, which sends them to its followers. Each of these nodes overwrites as much in a
/// file of its own in `dir`, with `fdatasync`. When a majority has done so, the client gets its answer. No node hands
/// work to another thread.
pub(crate) fn lone_writes(histogram: &mut Histogram<u64>, dir: &Path, nodes: usize, time: Duration) -> Result<()> {
    let names = Names::new()?;
    let (stop, stopped) = watch::channel(());
    std::thread::scope(|scope| {
        // Moved into this scope, so that it is dropped whenever the scope is left, even early: that ends the threads.
        let stop = stop;
        let mut followers = Vec::new();
        for id in (2..=nodes as u64).map(NodeId) {
            let (own, mut file, (told, address)) = ((id, names.node(id)?), Prepared::new(dir)?, mpsc::channel());
            let work = async move |_: &Message| Ok(file.overwrite().map(drop)?);
            let stopped = stopped.clone();
            scope.spawn(move || stream::run(stopped, stream::serve(own, told, work)));
            followers.push((id, address.recv().context("a follower does not listen")?));
        }
        let (own, client, file, (told, address)) =
            (names.node(LEADER)?, names.client()?, Prepared::new(dir)?, mpsc::channel());
        let leader = scope.spawn(move || stream::run(stopped, lead((own, client), file, followers, told)));
        let address = address.recv().context("the leader does not listen");
        let near = address.and_then(|address| stream::ping(histogram, &names.client()?, (LEADER, address), time));
        drop(stop);
        // An error of the leader comes first: it is the cause of the client's.
        leader.join().map_err(|_| anyhow::anyhow!("the leader panicked"))?.and(near)
    })
}

async fn lead(
    (own, client): (TlsIdentity, TlsIdentity),
    mut file: Prepared,
    followers: Vec<(NodeId, SocketAddr)>,
    told: mpsc::Sender<SocketAddr>,
) -> Result<()> {
    let endpoint = ClientEndpoint::new(&client, Limits::default())?;
    let (acked, mut acks) = unbounded_channel();
    // Acknowledgements of followers that make a majority with the leader.
    let needed = followers.len().div_ceil(2);
    let mut streams = Vec::new();
    for follower in followers {
        let (send, receive) = stream::open(&endpoint, follower).await?;
        streams.push(send);
        tokio::spawn(listen(receive, acked.clone()));
    }
    let mut round: u64 = 0;
    let work = async |_: &Message| {
        round += 1;
        pass_on(&mut streams, round).await?;
        file.overwrite()?;
        let mut missing = needed;
        while missing > 0 {
            // Acknowledgements of earlier rounds may still arrive, and do not count.
            let ack = acks.recv().await.context("all followers are gone")?;
            missing -= usize::from(ack == round);
        }
        Ok(())
    };
    stream::serve((LEADER, own), told, work).await
}

async fn pass_on(streams: &mut [SendStream], round: u64) -> Result<()> {
    let mut message = [0xA5; SIZE];
    message[..8].copy_from_slice(&round.to_le_bytes());
    for stream in streams {
        stream.write_all(&message).await?;
    }
    // Lets the connections' tasks send the message before the sync blocks this thread.
    tokio::task::yield_now().await;
    Ok(())
}

/// Sends the round number of each acknowledgement to `acked`.
async fn listen(mut receive: RecvStream, acked: UnboundedSender<u64>) {
    let mut message = [0; SIZE];
    while receive.read_exact(&mut message).await.is_ok() {
        let round = message.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        if acked.send(round).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_answered_by_clusters_of_any_size_and_leave_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        for nodes in [1, 3, 5] {
            let mut histogram = crate::meter::histogram().unwrap();
            lone_writes(&mut histogram, dir.path(), nodes, Duration::from_millis(50)).unwrap();
            assert!(!histogram.is_empty() && histogram.min() > 0, "{nodes} nodes");
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let mut histogram = crate::meter::histogram().unwrap();
        assert!(lone_writes(&mut histogram, &dir.path().join("absent"), 3, Duration::ZERO).is_err());
    }
}
