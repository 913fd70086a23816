//! Delays and drops IP packets, and turns the others around.

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use rand::RngExt;

/// Bytes of the largest packet, as on an Ethernet.
pub(super) const MTU: usize = 1500;

/// What happens to a packet in one direction. The rate has no limit, and packets keep their order.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) one_way: Duration,
    /// Probability that a packet is lost.
    pub(super) loss: f64,
}

/// A packet on its way.
pub(super) struct Packet {
    due: Instant,
    bytes: Vec<u8>,
}

impl Link {
    /// Queues the packets that are not lost, until `receive` fails or nobody reads the queue.
    pub(super) fn accept(
        self,
        mut receive: impl FnMut(&mut [u8]) -> io::Result<usize>,
        queue: &Sender<Packet>,
        mut random: impl RngExt,
    ) -> io::Result<()> {
        let mut buffer = [0; MTU];
        loop {
            let length = match receive(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                length => length?,
            };
            let Some(bytes) = buffer.get(..length).and_then(turned_around) else { continue };
            if random.random::<f64>() < self.loss {
                continue;
            }
            if queue.send(Packet { due: Instant::now() + self.one_way, bytes }).is_err() {
                return Ok(());
            }
        }
    }
}

/// Sends each packet when it is due, until `send` fails or the queue ends.
pub(super) fn deliver(queue: &Receiver<Packet>, mut send: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    for Packet { due, bytes } in queue {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        send(&bytes)?;
    }
    Ok(())
}

/// An IPv4 packet with its source and destination addresses swapped; `None` for anything else. The checksums of IP,
/// TCP and UDP stay valid, since each is a sum over both addresses.
fn turned_around(packet: &[u8]) -> Option<Vec<u8>> {
    if packet.first()? >> 4 != 4 {
        return None;
    }
    let mut packet = packet.to_vec();
    packet.get_mut(12..20)?.rotate_left(4);
    Some(packet)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;

    use super::*;

    /// An IPv4 header between two hosts of one network, and a number as the payload.
    fn packet(from: u8, to: u8, number: u16) -> Vec<u8> {
        let header = [0x45, 0, 0, 22, 0, 0, 0, 0, 64, 17, 0xab, 0xcd, 198, 18, 0, from, 198, 18, 0, to];
        [&header[..], &number.to_be_bytes()].concat()
    }

    /// The queue after the link has accepted what these reads return.
    fn accepted(link: Link, reads: impl IntoIterator<Item = io::Result<Vec<u8>>>) -> Receiver<Packet> {
        let mut reads = reads.into_iter();
        let receive = |buffer: &mut [u8]| {
            let packet = reads.next().ok_or(io::ErrorKind::UnexpectedEof)??;
            buffer[..packet.len()].copy_from_slice(&packet);
            Ok(packet.len())
        };
        let (queue, queued) = mpsc::channel();
        let error = link.accept(receive, &queue, SmallRng::seed_from_u64(7)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        queued
    }

    #[test]
    fn packets_come_back_in_order_and_not_before_their_time() {
        let link = Link { one_way: Duration::from_millis(30), loss: 0.0 };
        let begin = Instant::now();
        let queue = accepted(link, (0..100).map(|number| Ok(packet(1, 2, number))));
        let mut sent = Vec::new();
        let send = |packet: &[u8]| {
            assert!(begin.elapsed() >= link.one_way);
            sent.push(packet.to_vec());
            Ok(())
        };
        deliver(&queue, send).unwrap();
        assert_eq!(sent, (0..100).map(|number| packet(2, 1, number)).collect::<Vec<_>>());
    }

    #[test]
    fn a_packet_does_not_wait_for_the_delay_of_those_before_it() {
        let link = Link { one_way: Duration::from_hours(1), loss: 0.0 };
        let queue = accepted(link, (0..3).map(|number| Ok(packet(1, 2, number))));
        let latest = Instant::now() + link.one_way;
        assert_eq!(queue.iter().filter(|packet| packet.due <= latest).count(), 3);
    }

    #[test]
    fn the_given_share_is_lost() {
        let link = Link { one_way: Duration::ZERO, loss: 0.05 };
        let passed = accepted(link, (0..20_000).map(|number| Ok(packet(1, 2, number)))).iter().count();
        assert!((18_850..19_150).contains(&passed), "{passed}");
    }

    #[test]
    fn other_packets_and_signals_do_not_end_the_relay() {
        let ipv6 = vec![0x60; 40];
        let truncated = packet(1, 2, 0)[..19].to_vec();
        let signal = Err(io::ErrorKind::Interrupted.into());
        let reads = [Ok(Vec::new()), Ok(ipv6), Ok(truncated), signal, Ok(packet(1, 2, 9))];
        let queue = accepted(Link { one_way: Duration::ZERO, loss: 0.0 }, reads);
        assert_eq!(queue.iter().map(|packet| packet.bytes).collect::<Vec<_>>(), [packet(2, 1, 9)]);
    }
}
