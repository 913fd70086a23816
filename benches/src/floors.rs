//! Reference latencies ("floors"): what the steps of a write typically take on this machine by themselves, measured in
//! the same run. Reports show latencies as multiples of them.
//!
//! A floor is a reference and no minimum: it contains the syncs of other writers, and as a median it is above the
//! fastest of them.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::net::UdpSocket;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::meter::{self, Latency, nanos};
use crate::prepared::Prepared;
use crate::{relay, stream};

/// Bytes of a write and of a message.
pub(crate) const SIZE: usize = 256;

/// Reference latencies of the steps of a write, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Floors {
    /// Sync of a lone write with a log that overwrites: each node overwrites 256 bytes of a [`Prepared`] file, with
    /// `fdatasync`, all at once, until a majority has done so. Before the next sync, nobody writes for as long as the
    /// messages in between would take. Absent in older files.
    #[serde(default)]
    pub(crate) lone_sync: Latency,
    /// Like `lone_sync`, by a single node, which has the disk to itself. Absent in older files.
    #[serde(default)]
    pub(crate) single_sync: Latency,
    /// Appending 256 bytes to a file and fdatasync, where the nodes keep their data, by one writer without pause.
    pub(crate) fdatasync: Latency,
    /// Like `fdatasync`, by as many writers at once as there are nodes, each with a file of its own. Absent in older
    /// files.
    #[serde(default)]
    pub(crate) fdatasync_together: Latency,
    /// 256 bytes to another thread and back over UDP on the loopback interface: what a round trip takes without encryption and acknowledgements.
    pub(crate) udp_round_trip: Latency,
    /// Like `udp_round_trip`, on a stream of an established QUIC connection with mutual TLS, as nodes and clients have
    /// it. Absent in older files.
    #[serde(default)]
    pub(crate) quic_round_trip: Latency,
    /// A whole lone write without Raft, by threads that do nothing else (see [`relay`]). Absent in older files.
    #[serde(default)]
    pub(crate) bare_write: Latency,
}

impl Floors {
    /// Reference for a client's lone write, in microseconds: a round trip to the leader, and
    /// [`write_at_leader`](Self::write_at_leader).
    pub(crate) fn write(&self) -> f64 {
        self.round_trip() + self.write_at_leader()
    }

    /// Like [`write`](Self::write), with a log that appends to a growing file.
    pub(crate) fn write_by_appending(&self) -> f64 {
        2.0 * self.round_trip() + self.append().p50
    }

    /// Like [`write`](Self::write), with the sync of a single writer: no other node uses the disk.
    pub(crate) fn write_beside_nobody(&self) -> f64 {
        self.round_trip() + self.write_at_leader_beside_nobody()
    }

    /// Like [`write_at_leader`](Self::write_at_leader), with the sync of a single writer. Older files have only that of an
    /// append.
    pub(crate) fn write_at_leader_beside_nobody(&self) -> f64 {
        let sync = if self.single_sync.p50 > 0.0 { self.single_sync } else { self.fdatasync };
        self.round_trip() + sync.p50
    }

    /// Reference for a lone write that is proposed inside the leader, in microseconds: a round trip to a follower, and
    /// one sync, since the leader syncs while the follower does.
    pub(crate) fn write_at_leader(&self) -> f64 {
        self.round_trip() + self.sync().p50
    }

    /// The sync in [`write_at_leader`](Self::write_at_leader). Older files have only that of logs that append.
    pub(crate) fn sync(&self) -> Latency {
        if self.lone_sync.p50 > 0.0 { self.lone_sync } else { self.append() }
    }

    fn append(&self) -> Latency {
        if self.fdatasync_together.p50 > 0.0 { self.fdatasync_together } else { self.fdatasync }
    }

    /// Median round trip over QUIC; in older files, which lack it, over UDP.
    fn round_trip(&self) -> f64 {
        if self.quic_round_trip.p50 > 0.0 { self.quic_round_trip.p50 } else { self.udp_round_trip.p50 }
    }
}

/// Measures floors again and again during a run, since the host leaves the machine more time at some moments than at others.
pub(crate) struct FloorMeter {
    lone_sync: Histogram<u64>,
    single_sync: Histogram<u64>,
    fdatasync: Histogram<u64>,
    fdatasync_together: Histogram<u64>,
    udp_round_trip: Histogram<u64>,
    quic_round_trip: Histogram<u64>,
    bare_write: Histogram<u64>,
}

impl FloorMeter {
    pub(crate) fn new() -> Result<Self> {
        Ok(FloorMeter {
            lone_sync: meter::histogram()?,
            single_sync: meter::histogram()?,
            fdatasync: meter::histogram()?,
            fdatasync_together: meter::histogram()?,
            udp_round_trip: meter::histogram()?,
            quic_round_trip: meter::histogram()?,
            bare_write: meter::histogram()?,
        })
    }

    /// Measures each floor for `time`, while the cluster is idle, and returns what was found this time. `dir` is on the nodes' file system.
    pub(crate) async fn measure(&mut self, dir: &Path, nodes: usize, time: Duration) -> Result<Floors> {
        let (mut now, dir) = (FloorMeter::new()?, dir.to_owned());
        // `fill` blocks, and starts runtimes of its own, which cannot run within this one.
        let now = tokio::task::spawn_blocking(move || now.fill(&dir, nodes, time).map(|()| now)).await??;
        self.add(&now)?;
        Ok(now.floors())
    }

    fn add(&mut self, other: &FloorMeter) -> Result<()> {
        self.lone_sync.add(&other.lone_sync)?;
        self.single_sync.add(&other.single_sync)?;
        self.fdatasync.add(&other.fdatasync)?;
        self.fdatasync_together.add(&other.fdatasync_together)?;
        self.udp_round_trip.add(&other.udp_round_trip)?;
        self.quic_round_trip.add(&other.quic_round_trip)?;
        Ok(self.bare_write.add(&other.bare_write)?)
    }

    fn fill(&mut self, dir: &Path, nodes: usize, time: Duration) -> Result<()> {
        udp(&mut self.udp_round_trip, time).context("cannot measure a round trip")?;
        stream::round_trips(&mut self.quic_round_trip, time).context("cannot measure a round trip over QUIC")?;
        // Between two syncs of a lone writer there are two round trips: the follower answers the leader, and the leader
        // the client; then the next write goes to the leader, and on to the follower.
        let pause = Duration::from_nanos(2 * self.quic_round_trip.value_at_quantile(0.5));
        let failed = || format!("cannot measure a sync in {}", dir.display());
        lone_syncs(&mut self.lone_sync, dir, nodes, (pause, time)).with_context(failed)?;
        lone_syncs(&mut self.single_sync, dir, 1, (pause, time)).with_context(failed)?;
        relay::lone_writes(&mut self.bare_write, dir, nodes, time).context("cannot measure a write without Raft")?;
        appends(&mut self.fdatasync, dir, time).with_context(failed)?;
        appends_together(&mut self.fdatasync_together, dir, nodes, time).with_context(failed)
    }

    /// Latencies of everything that was measured so far.
    pub(crate) fn floors(&self) -> Floors {
        Floors {
            lone_sync: meter::latency(&self.lone_sync),
            single_sync: meter::latency(&self.single_sync),
            fdatasync: meter::latency(&self.fdatasync),
            fdatasync_together: meter::latency(&self.fdatasync_together),
            udp_round_trip: meter::latency(&self.udp_round_trip),
            quic_round_trip: meter::latency(&self.quic_round_trip),
            bare_write: meter::latency(&self.bare_write),
        }
    }
}

/// Writes and syncs [`SIZE`] bytes at the file's cursor. Returns how long that took.
fn write_and_sync(file: &mut File) -> io::Result<Duration> {
    let at = Instant::now();
    file.write_all(&[0xA5; SIZE])?;
    file.sync_data()?;
    Ok(at.elapsed())
}

/// For `time`, lets all nodes write at once, and then pauses. Records how long a majority of them takes.
fn lone_syncs(
    histogram: &mut Histogram<u64>,
    dir: &Path,
    nodes: usize,
    (pause, time): (Duration, Duration),
) -> Result<()> {
    let (done, all_done) = channel();
    std::thread::scope(|scope| {
        // Dropped whenever this scope is left, even early: that ends the writers' threads.
        let mut writers = Vec::new();
        for _ in 0..nodes {
            let (mut file, done) = (Prepared::new(dir)?, done.clone());
            let (writer, writes) = channel::<()>();
            scope.spawn(move || writes.iter().all(|()| done.send(file.overwrite()).is_ok()));
            writers.push(writer);
        }
        let begin = Instant::now();
        while begin.elapsed() < time {
            for writer in &writers {
                writer.send(())?;
            }
            let mut took = all_done.iter().take(nodes).collect::<io::Result<Vec<Duration>>>()?;
            took.sort_unstable();
            if let Some(&majority) = took.get(nodes / 2) {
                histogram.saturating_record(nanos(majority));
            }
            std::thread::sleep(pause);
        }
        anyhow::Ok(())
    })
}

/// One append after the other, without pause.
fn appends(histogram: &mut Histogram<u64>, dir: &Path, time: Duration) -> Result<()> {
    let mut file = NamedTempFile::new_in(dir)?;
    let begin = Instant::now();
    while begin.elapsed() < time {
        histogram.saturating_record(nanos(write_and_sync(file.as_file_mut())?));
    }
    Ok(())
}

/// Like [`appends`], by one writer for each node at once.
fn appends_together(histogram: &mut Histogram<u64>, dir: &Path, nodes: usize, time: Duration) -> Result<()> {
    let writer = || {
        let mut own = meter::histogram()?;
        appends(&mut own, dir, time).map(|()| own)
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..nodes).map(|_| scope.spawn(writer)).collect();
        for writer in writers {
            histogram.add(writer.join().map_err(|_| anyhow::anyhow!("a writer panicked"))??)?;
        }
        anyhow::Ok(())
    })
}

fn udp(histogram: &mut Histogram<u64>, time: Duration) -> Result<()> {
    with_echo(|near| ping(histogram, near, time))
}

/// Calls `measure` with a socket whose datagrams another thread sends back.
fn with_echo(measure: impl FnOnce(&UdpSocket) -> Result<()>) -> Result<()> {
    let near = UdpSocket::bind("127.0.0.1:0")?;
    let far = UdpSocket::bind("127.0.0.1:0")?;
    near.connect(far.local_addr()?)?;
    far.connect(near.local_addr()?)?;
    // Loopback hardly ever loses a datagram; when it does, the measurement goes on.
    near.set_read_timeout(Some(Duration::from_millis(100)))?;
    std::thread::scope(|scope| {
        let echo = scope.spawn(move || echo(&far));
        let measured = measure(&near);
        near.send(&[])?;
        echo.join().map_err(|_| anyhow::anyhow!("the echo thread panicked"))??;
        measured
    })
}

fn ping(histogram: &mut Histogram<u64>, socket: &UdpSocket, time: Duration) -> Result<()> {
    let (begin, mut number) = (Instant::now(), 0);
    while begin.elapsed() < time {
        number += 1;
        round_trip(histogram, socket, number)?;
    }
    Ok(())
}

/// Sends a datagram with this `number`, and records how long it takes until it comes back. Records nothing if it does not
/// come back within the socket's read timeout.
fn round_trip(histogram: &mut Histogram<u64>, socket: &UdpSocket, number: u64) -> Result<()> {
    let (mut message, mut buffer) = ([0xA5; SIZE], [0; 2 * SIZE]);
    message[..8].copy_from_slice(&number.to_le_bytes());
    let at = Instant::now();
    socket.send(&message)?;
    loop {
        match socket.recv(&mut buffer) {
            Ok(length) if buffer[..length] == message => {
                histogram.saturating_record(nanos(at.elapsed()));
                return Ok(());
            }
            // An earlier datagram, which has missed its timeout.
            Ok(_) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Round trips of a bare datagram between two threads that otherwise sleep, beside any other load.
///
/// They show how long a thread waits for a processor: under that load, no message between two processes can be faster.
pub(crate) struct Echoes {
    /// Dropping it ends the measurement.
    stop: Sender<()>,
    thread: JoinHandle<Result<Histogram<u64>>>,
}

impl Echoes {
    /// Begins to measure one round trip after each `pause`. This must be shorter than five seconds: then the other
    /// thread stops listening.
    pub(crate) fn begin(pause: Duration) -> Result<Echoes> {
        let (stop, stopped) = channel();
        let measure = move || {
            let (mut histogram, mut number) = (meter::histogram()?, 0);
            with_echo(|near| {
                near.set_read_timeout(Some(Duration::from_secs(1)))?;
                while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                    number += 1;
                    round_trip(&mut histogram, near, number)?;
                }
                Ok(())
            })?;
            Ok(histogram)
        };
        let thread = std::thread::Builder::new().name("echoes".into()).spawn(measure)?;
        Ok(Echoes { stop, thread })
    }

    /// Ends the measurement. Returns the number of round trips and their latency.
    pub(crate) fn end(self) -> Result<(u64, Latency)> {
        drop(self.stop);
        let histogram =
            self.thread.join().map_err(|_| anyhow::anyhow!("the thread that measures echoes panicked"))??;
        Ok((histogram.len(), meter::latency(&histogram)))
    }
}

/// Sends every datagram back until an empty one comes. Fails if no datagram comes for five seconds.
fn echo(socket: &UdpSocket) -> Result<()> {
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut buffer = [0; 2 * SIZE];
    loop {
        match socket.recv(&mut buffer)? {
            0 => return Ok(()),
            length => socket.send(&buffer[..length])?,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echoes_come_back_until_they_are_ended() {
        let echoes = Echoes::begin(Duration::from_millis(1)).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        let (count, latency) = echoes.end().unwrap();
        assert!(count > 0 && latency.p50 > 0.0, "{count}, {latency:?}");
        let (none, _) = Echoes::begin(Duration::from_hours(1)).unwrap().end().unwrap();
        assert_eq!(none, 0, "it ends in the midst of a pause");
    }

    /// The late datagram was once taken for the answer to the next one, and so on: all later round trips were too short.
    #[test]
    fn a_late_datagram_does_not_answer_the_next_one() {
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        let (near, far, mut histogram) = (bind(), bind(), meter::histogram().unwrap());
        near.connect(far.local_addr().unwrap()).unwrap();
        near.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
        round_trip(&mut histogram, &near, 1).unwrap();
        let mut late = [0; SIZE];
        far.recv(&mut late).unwrap();
        far.send_to(&late, near.local_addr().unwrap()).unwrap();
        round_trip(&mut histogram, &near, 2).unwrap();
        assert!(histogram.is_empty(), "none has come back in time");
    }

    #[test]
    fn floors_are_found_and_leave_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut meter = FloorMeter::new().unwrap();
        let floors = runtime.block_on(meter.measure(dir.path(), 3, Duration::from_millis(20))).unwrap();
        assert_eq!(meter.floors(), floors, "so far it is all");
        let syncs = [floors.lone_sync, floors.single_sync, floors.fdatasync, floors.fdatasync_together];
        let parts = syncs.into_iter().chain([floors.udp_round_trip, floors.quic_round_trip, floors.bare_write]);
        assert!(parts.into_iter().all(|part| part.p50 > 0.0), "{floors:?}");
        let close = |one: f64, other: f64| (one - other).abs() < 1e-6;
        let (trip, sync) = (floors.quic_round_trip.p50, floors.lone_sync.p50);
        assert!(close(floors.write_at_leader(), trip + sync) && close(floors.write(), 2.0 * trip + sync), "{floors:?}");
        assert!(close(floors.write_by_appending(), 2.0 * trip + floors.fdatasync_together.p50), "{floors:?}");
        // It was once compared with a single writer that appends, without pauses: a slower sync of another kind.
        assert!(close(floors.write_beside_nobody(), 2.0 * trip + floors.single_sync.p50), "{floors:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(runtime.block_on(meter.measure(&dir.path().join("absent"), 3, Duration::ZERO)).is_err());
    }

    #[test]
    fn older_files_know_less() {
        let floor = |p50| Latency { p50, ..Latency::default() };
        let mut old = Floors { fdatasync: floor(100.0), udp_round_trip: floor(20.0), ..Floors::default() };
        assert!((old.write() - 140.0).abs() < 1e-6, "{old:?}");
        assert!((old.write_beside_nobody() - 140.0).abs() < 1e-6, "{old:?}");
        old.fdatasync_together = floor(200.0);
        assert!((old.write() - 240.0).abs() < 1e-6, "{old:?}");
    }

    #[test]
    fn a_lone_write_leaves_the_disk_alone_in_between() {
        let dir = tempfile::tempdir().unwrap();
        let mut histogram = meter::histogram().unwrap();
        let (pause, time) = (Duration::from_millis(20), Duration::from_millis(100));
        lone_syncs(&mut histogram, dir.path(), 3, (pause, time)).unwrap();
        assert!((1..=5).contains(&histogram.len()), "{}", histogram.len());
    }
}
