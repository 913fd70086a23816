//! The connections of one port: how many there may be, and when one has to leave.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::activity::Activity;
use super::displacement::{self, Candidate, Crowd};

/// How long a client may take for a handshake or a header, and how long it may pause within a request or an answer.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The client of a stream may pause so many times longer. TCP and HTTP/2 report a slow reader's progress only in large
/// steps, which can be minutes apart.
const STREAM_TIMEOUT_FACTOR: u32 = 10;
/// How long the client of a stream may pause at a port with the [`CLIENT_TIMEOUT`].
pub const STREAM_TIMEOUT: Duration = CLIENT_TIMEOUT.saturating_mul(STREAM_TIMEOUT_FACTOR);
/// So many connections from the address of a peer are displaced last.
const FOR_A_PEER: usize = 8;

/// The network of an address: of IPv6, the first 64 bits, since a host can use any address that begins with them. IPv4
/// addresses are kept whole.
pub(crate) fn network(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        older @ IpAddr::V4(_) => older,
    }
}

/// Where connections come from. The origin that has most gives way first.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The address of a peer.
    Peer(IpAddr),
    /// The network of anybody else: see [`Origin::host`].
    Network(IpAddr),
    /// The name in a client's certificate. One name gets at most seven eighths of the places.
    Client(String),
}

impl Origin {
    /// The origin of a caller of whom only the address is known.
    pub fn host(address: IpAddr) -> Self {
        Origin::Network(network(address))
    }
}

/// Why a connection must be closed. "It" is the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Eviction {
    /// A new connection needs the place.
    #[error("the port is full, and this connection was idle or stalled")]
    Displaced,
    /// The node has waited too long for the client.
    #[error("it has not finished its handshake or its request in time, or does not read its answers")]
    TimedOut,
}

#[derive(Debug)]
struct Occupant {
    activity: Arc<Activity>,
    has_file: bool,
    is_displaced: bool,
    displaced: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Occupants {
    /// By their numbers, which rise.
    by_origin: HashMap<Origin, BTreeMap<u64, Occupant>>,
    next_number: u64,
    count: usize,
    files: usize,
}

/// The connections among which a new one must find its place.
#[derive(Clone, Copy)]
enum Rivals<'a> {
    All,
    WithFile,
    From(&'a Origin),
}

impl Occupants {
    /// Makes sure that one of the `rivals` is leaving. Returns `false` if none may be displaced.
    fn displace(&mut self, rivals: Rivals<'_>) -> bool {
        let now = Instant::now();
        let mut origins = Vec::new();
        let mut crowds = Vec::new();
        let mut places = 0;
        for (origin, occupants) in &mut self.by_origin {
            if matches!(rivals, Rivals::From(own) if own != origin) {
                continue;
            }
            let mut candidates = Vec::new();
            for (number, occupant) in &*occupants {
                if occupant.has_file || !matches!(rivals, Rivals::WithFile) {
                    if occupant.is_displaced {
                        return true;
                    }
                    places += 1;
                    candidates.extend(Candidate::of(*number, &occupant.activity, now));
                }
            }
            crowds.push(Crowd { candidates, spared: if matches!(origin, Origin::Peer(_)) { FOR_A_PEER } else { 0 } });
            origins.push(occupants);
        }
        let Some((position, number)) = displacement::choose(&crowds, places) else { return false };
        let Some(occupant) = origins[position].get_mut(&number) else { return false };
        occupant.is_displaced = true;
        occupant.displaced.notify_one();
        true
    }
}

/// The places of one port.
#[derive(Debug)]
pub struct Places {
    limit: usize,
    /// Most connections that take a file. The others share a UDP socket.
    file_limit: usize,
    timeout: Duration,
    occupants: Mutex<Occupants>,
    left: Notify,
}

impl Places {
    /// Places for `limit` connections, whose clients may keep the node waiting for `timeout`.
    pub fn new(limit: usize, timeout: Duration) -> Arc<Self> {
        Self::with_files(limit, limit, timeout)
    }

    /// The same for a port at which only some connections take a file.
    pub(crate) fn with_files(limit: usize, file_limit: usize, timeout: Duration) -> Arc<Self> {
        Arc::new(Places { limit, file_limit, timeout, occupants: Mutex::default(), left: Notify::new() })
    }

    /// The number of places.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The number of places that are taken.
    pub fn taken(&self) -> usize {
        self.occupants.lock().count
    }

    /// Whether a new client would be refused: every place has a request in progress or a stream.
    pub fn refuses_all(&self) -> bool {
        let occupants = self.occupants.lock();
        let now = Instant::now();
        let mut all = occupants.by_origin.values().flatten();
        occupants.count >= self.limit && all.all(|(number, it)| Candidate::of(*number, &it.activity, now).is_none())
    }

    /// Finds a place for a new TCP connection. If another connection is displaced, this waits until that has left, so
    /// the port never has more files than places. `None`: the connection is refused.
    pub async fn admit(self: &Arc<Self>, origin: Origin) -> Option<Place> {
        self.admit_with(origin, true).await
    }

    pub(crate) async fn admit_with(self: &Arc<Self>, origin: Origin, has_file: bool) -> Option<Place> {
        loop {
            let left = self.left.notified();
            {
                let mut occupants = self.occupants.lock();
                let Some(rivals) = self.rivals(&occupants, &origin, has_file) else {
                    return Some(self.insert(&mut occupants, origin, has_file));
                };
                if !occupants.displace(rivals) {
                    return None;
                }
            }
            left.await;
        }
    }

    /// `None` if there is a free place.
    fn rivals<'a>(&self, occupants: &Occupants, origin: &'a Origin, has_file: bool) -> Option<Rivals<'a>> {
        let own = occupants.by_origin.get(origin).map_or(0, BTreeMap::len);
        if has_file && occupants.files >= self.file_limit {
            Some(Rivals::WithFile)
        } else if matches!(origin, Origin::Client(_)) && own >= self.limit - self.limit / 8 {
            Some(Rivals::From(origin))
        } else if occupants.count >= self.limit {
            Some(Rivals::All)
        } else {
            None
        }
    }

    fn insert(self: &Arc<Self>, occupants: &mut Occupants, origin: Origin, has_file: bool) -> Place {
        let activity = Activity::new();
        let displaced = Arc::new(Notify::new());
        let number = occupants.next_number;
        occupants.next_number += 1;
        occupants.count += 1;
        occupants.files += usize::from(has_file);
        let occupant =
            Occupant { activity: activity.clone(), has_file, is_displaced: false, displaced: displaced.clone() };
        occupants.by_origin.entry(origin.clone()).or_default().insert(number, occupant);
        Place { places: self.clone(), origin, number, activity, displaced }
    }
}

/// The place of one connection. Its owner closes the connection when it is [evicted](Self::evicted), and then drops this.
#[derive(Debug)]
pub struct Place {
    places: Arc<Places>,
    origin: Origin,
    number: u64,
    activity: Arc<Activity>,
    displaced: Arc<Notify>,
}

impl Place {
    /// Where the port reports what the connection does.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Returns when the connection must be closed.
    pub async fn evicted(&self) -> Eviction {
        tokio::select! {
            biased;
            () = self.displaced.notified() => Eviction::Displaced,
            () = self.timed_out() => Eviction::TimedOut,
        }
    }

    /// Runs the `connection` until it ends or is [evicted](Self::evicted).
    ///
    /// # Errors
    /// The connection has been dropped, for this reason.
    pub async fn run<T>(&self, connection: impl Future<Output = T>) -> Result<T, Eviction> {
        // The connection comes first: after a pause of the process, what the client has sent meanwhile still counts.
        tokio::select! {
            biased;
            outcome = connection => Ok(outcome),
            eviction = self.evicted() => Err(eviction),
        }
    }

    async fn timed_out(&self) {
        loop {
            let waited =
                if self.activity.is_blocked() { self.activity.silence(Instant::now()) } else { Duration::ZERO };
            let left = self.timeout().saturating_sub(waited);
            if left.is_zero() {
                return;
            }
            // The stream may end meanwhile.
            tokio::time::sleep(left.min(self.places.timeout)).await;
        }
    }

    fn timeout(&self) -> Duration {
        let factor = if self.activity.is_served() { STREAM_TIMEOUT_FACTOR } else { 1 };
        self.places.timeout.saturating_mul(factor)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut guard = self.places.occupants.lock();
        let occupants = &mut *guard;
        if let Some(own) = occupants.by_origin.get_mut(&self.origin)
            && let Some(occupant) = own.remove(&self.number)
        {
            occupants.count -= 1;
            occupants.files -= usize::from(occupant.has_file);
            if own.is_empty() {
                occupants.by_origin.remove(&self.origin);
            }
        }
        drop(guard);
        self.places.left.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn client(name: &str) -> Origin {
        Origin::Client(name.to_owned())
    }

    /// Admits a connection, for which `rival` must leave.
    async fn displace(places: &Arc<Places>, origin: Origin, has_file: bool, rival: Place) -> Place {
        let leave = async move { assert_eq!(rival.evicted().await, Eviction::Displaced) };
        tokio::join!(places.admit_with(origin, has_file), leave).0.unwrap()
    }

    #[tokio::test]
    async fn a_new_connection_is_refused_only_if_all_others_are_served() {
        let places = Places::new(2, DAY);
        let host = || Origin::host([192, 0, 2, 1].into());
        let watcher = places.admit(host()).await.unwrap();
        let _watch = watcher.activity().serving();
        let silent = places.admit(host()).await.unwrap();
        assert!(!places.refuses_all());
        let new = displace(&places, host(), true, silent).await;
        let _request = new.activity().serving();
        assert!(places.refuses_all() && places.admit(host()).await.is_none());
        drop((watcher, new));
        assert!(places.taken() == 0 && places.occupants.lock().by_origin.is_empty());
    }

    #[tokio::test]
    async fn no_client_takes_all_places_or_more_files_than_there_are() {
        let places = Places::with_files(8, 1, DAY);
        let mut busy = Vec::new();
        while let Some(place) = places.admit_with(client("a"), false).await {
            busy.push((place.activity().serving(), place));
        }
        assert_eq!(busy.len(), 7);
        busy.truncate(3);
        let over_tcp = places.admit_with(client("b"), true).await.unwrap();
        displace(&places, client("c"), true, over_tcp).await;
    }

    #[tokio::test]
    async fn the_reader_of_a_stream_gets_more_time_but_not_for_ever() {
        let limit = Duration::from_millis(10);
        let place = Places::new(1, limit).admit(client("a")).await.unwrap();
        place.activity().set_unfinished(false);
        let began = Instant::now();
        let _marks = [place.activity().serving(), place.activity().held_back(), place.activity().awaiting()];
        assert_eq!(place.evicted().await, Eviction::TimedOut);
        assert!(began.elapsed() > 9 * limit);
    }

    #[tokio::test]
    async fn only_a_connection_that_waits_for_its_client_runs_out_of_time() {
        let limit = Duration::from_millis(10);
        let place = Places::new(1, limit).admit(client("a")).await.unwrap();
        let outlasts_limit = async || place.run(tokio::time::sleep(5 * limit)).await.is_ok();
        assert_eq!(place.evicted().await, Eviction::TimedOut);
        place.activity().set_unfinished(false);
        assert!(outlasts_limit().await, "it is idle");
        let watch = place.activity().serving();
        let _unread = place.activity().awaiting();
        assert!(outlasts_limit().await, "it has a quiet watch");
        drop(watch);
        assert_eq!(place.evicted().await, Eviction::TimedOut);
    }
}
