//! What is asked of the cluster: puts of random keys with values that do not compress, and gets of the same keys.

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use raft_core::GroupId;
use raft_node::Consistency;
use raft_node::client::protocol::Request;
use raft_node::kv::{Command, Query};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

/// Beginning of each key; its number follows.
const PREFIX: &str = "bench/";
/// Digits in a key.
const DIGITS: usize = 12;
/// Random bytes from which values are cut. Longer than the window of any fast compressor.
const POOL: usize = 1 << 20;
/// Where the request id lies in a frame: after the length.
const ID_AT: usize = 4;

/// Makes request frames. One frame of each kind is encoded by the client protocol; all others are copies of it with another id, key and
/// value: a load generator that shares its cores with the cluster must not spend them.
pub(crate) struct Workload {
    put: Template,
    /// Gets, and their share of the requests in percent.
    get: Option<(Template, u32)>,
    value_size: usize,
    keys: Keys,
    pool: Bytes,
    rng: SmallRng,
}

/// Kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// Writes a value.
    Put,
    /// Reads a value.
    Get,
}

/// Which keys are written and read.
enum Keys {
    /// Random keys below this number.
    Random(u64),
    /// Every `step`-th key, from `next` on.
    Ascending { next: u64, step: u64 },
    /// The same, each one [scattered](scatter).
    Scattered { next: u64, step: u64 },
}

/// Gives each number below 2^38 a key of its own between 2^38 and 2^39, far from those of its neighbours.
fn scatter(number: u64) -> u64 {
    const KEYS: u64 = 1 << 38;
    /// `KEYS` divided by the golden ratio. It is odd, so no two products have the same remainder.
    const STRIDE: u64 = 169_883_889_247;
    KEYS + number.wrapping_mul(STRIDE) % KEYS
}

/// Makes a frame of a key and a value.
type Encode = fn(&[u8], &[u8]) -> Result<Vec<u8>>;

/// Encodes a put in our client protocol.
fn encode(key: &[u8], value: &[u8]) -> Result<Vec<u8>> {
    let command: Bytes = Command::Put { key, value }.encode();
    frame(&Request::Write { group: GroupId::FIRST, command })
}

fn frame(request: &Request) -> Result<Vec<u8>> {
    let mut frame = BytesMut::new();
    request.encode_to(0, &mut frame).context("the value is too long for a frame")?;
    Ok(frame.to_vec())
}

/// An encoded request from which others are copied: only request id, key and value differ.
struct Template {
    /// The frame without its value, which is at the end.
    bytes: Vec<u8>,
    key_at: usize,
    /// Whether it has a request id.
    has_id: bool,
}

impl Template {
    /// Makes a template of the frame that `encode` returns for a key and `value`.
    fn new(encode: impl Fn(&[u8], &[u8]) -> Result<Vec<u8>>, value: &[u8]) -> Result<Self> {
        let key = format!("{PREFIX}{:0DIGITS$}", 0);
        let mut bytes = encode(key.as_bytes(), value)?;
        let key_at = bytes.windows(key.len()).position(|window| window == key.as_bytes());
        let key_at = key_at.context("keys are not sent as they are")? + key.len() - DIGITS;
        ensure!(bytes.ends_with(value), "values are not sent as they are");
        bytes.truncate(bytes.len() - value.len());
        Ok(Template { bytes, key_at, has_id: false })
    }

    /// Appends a copy with this request id and key, but without the value.
    fn append(&self, id: u64, key: u64, out: &mut BytesMut) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        let frame = &mut out[start..];
        if self.has_id {
            frame[ID_AT..ID_AT + 8].copy_from_slice(&id.to_le_bytes());
        }
        write_digits(key, &mut frame[self.key_at..self.key_at + DIGITS]);
    }
}

fn write_digits(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

impl Workload {
    /// Puts of `value_size` bytes over `keys` keys.
    pub(crate) fn new(keys: u64, value_size: usize, seed: u64) -> Result<Self> {
        Ok(Workload::with(keys, value_size, seed, encode)?.with_ids())
    }

    /// Like [`new`](Self::new), for another protocol. `encode` makes a frame of a key and a value; the frame has no
    /// request id, and the value is at its end.
    pub(crate) fn with(keys: u64, value_size: usize, seed: u64, encode: Encode) -> Result<Self> {
        ensure!(keys > 0, "there must be a key");
        Workload::over(Keys::Random(keys), value_size, seed, encode)
    }

    /// Puts of `value_size` bytes to the keys `first`, `first + step` and so on, none of them twice.
    pub(crate) fn ascending(first: u64, step: u64, value_size: usize) -> Result<Self> {
        ensure!(step > 0, "the keys must differ");
        Ok(Workload::over(Keys::Ascending { next: first, step }, value_size, first, encode)?.with_ids())
    }

    /// Like [`ascending`](Self::ascending), but each of these keys stands for a far larger one, in no order.
    pub(crate) fn scattered(first: u64, step: u64, value_size: usize) -> Result<Self> {
        Ok(Workload { keys: Keys::Scattered { next: first, step }, ..Workload::ascending(first, step, value_size)? })
    }

    /// Makes `percent` of 100 requests gets of the same keys, in our client protocol.
    pub(crate) fn reading(self, percent: u32, consistency: Consistency) -> Result<Self> {
        self.reading_with(percent, |key| {
            frame(&Request::Read { group: GroupId::FIRST, consistency, query: Query::Get { key }.encode() })
        })
    }

    /// Like [`reading`](Self::reading), in the protocol of the puts, whichever that is. `encode` makes a frame of a key.
    pub(crate) fn reading_with(mut self, percent: u32, encode: impl Fn(&[u8]) -> Result<Vec<u8>>) -> Result<Self> {
        let get = Template::new(|key, _| encode(key), &[])?;
        self.get = Some((Template { has_id: self.put.has_id, ..get }, percent));
        Ok(self)
    }

    /// Goes through the keys in order from the first one on, instead of choosing them at random.
    pub(crate) fn in_order(self) -> Self {
        Workload { keys: Keys::Ascending { next: 0, step: 1 }, ..self }
    }

    fn over(keys: Keys, value_size: usize, seed: u64, encode: Encode) -> Result<Self> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut pool = vec![0; POOL + value_size];
        rng.fill_bytes(&mut pool);
        let put = Template::new(encode, &pool[..value_size])?;
        Ok(Workload { put, get: None, value_size, keys, pool: pool.into(), rng })
    }

    fn with_ids(mut self) -> Self {
        self.put.has_id = true;
        self
    }

    fn next_key(&mut self) -> u64 {
        match &mut self.keys {
            Keys::Random(keys) => self.rng.random_range(0..*keys),
            Keys::Ascending { next, step } => std::mem::replace(next, *next + *step),
            Keys::Scattered { next, step } => scatter(std::mem::replace(next, *next + *step)),
        }
    }

    /// The next key and a value, for a client that encodes its requests itself.
    pub(crate) fn draw(&mut self) -> ([u8; PREFIX.len() + DIGITS], Bytes) {
        let mut key = [0; PREFIX.len() + DIGITS];
        let (prefix, digits) = key.split_at_mut(PREFIX.len());
        prefix.copy_from_slice(PREFIX.as_bytes());
        write_digits(self.next_key(), digits);
        let offset = self.rng.random_range(0..POOL);
        (key, self.pool.slice(offset..offset + self.value_size))
    }

    /// Appends a request, and returns its kind.
    pub(crate) fn append(&mut self, id: u64, out: &mut BytesMut) -> Asked {
        let key = self.next_key();
        if let Some((get, percent)) = &self.get
            && self.rng.random_range(0..100) < *percent
        {
            get.append(id, key, out);
            return Asked::Get;
        }
        self.put.append(id, key, out);
        let offset = self.rng.random_range(0..POOL);
        out.extend_from_slice(&self.pool[offset..offset + self.value_size]);
        Asked::Put
    }
}

#[cfg(test)]
mod tests {
    use raft_node::client::protocol::FrameReader;

    use super::*;

    fn key_of(workload: &Workload) -> std::ops::Range<usize> {
        workload.put.key_at..workload.put.key_at + DIGITS
    }

    #[test]
    fn scattered_keys_differ_and_any_few_of_them_span_nearly_all() {
        let mut lanes = [0, 1, 2, 3].map(|lane| Workload::scattered(1000 + lane, 4, 1).unwrap());
        let keys: Vec<_> = (0..100_000).map(|number| lanes[number % 4].draw().0).collect();
        let mut sorted = keys.clone();
        sorted.sort_unstable();
        assert!(sorted.is_sorted_by(|one, next| one < next));
        for few in keys.chunks(100) {
            assert!(few.iter().min() < sorted.get(5000) && few.iter().max() > sorted.get(95_000));
        }
    }

    #[test]
    fn frames_are_what_the_client_protocol_would_send() {
        for value_size in [0, 1, 16, 256, 70_000] {
            let mut workload = Workload::new(10, value_size, 1).unwrap();
            let mut out = BytesMut::new();
            workload.append(7, &mut out);
            workload.append(u64::MAX, &mut out);
            let mut reader = FrameReader::new(1 << 20);
            reader.push(&out);
            for id in [7, u64::MAX] {
                let frame = reader.next_frame().unwrap().unwrap();
                assert_eq!(frame.id, id);
                let Request::Write { command, .. } = frame.into_request().unwrap() else { panic!("not a write") };
                let Command::Put { key, value } = Command::decode(&command).unwrap() else { panic!("not a put") };
                assert_eq!(value.len(), value_size);
                let number: u64 = std::str::from_utf8(key).unwrap().strip_prefix("bench/").unwrap().parse().unwrap();
                assert!(number < 10, "{number}");
            }
            assert_eq!(reader.next_frame().unwrap(), None);
        }
    }

    #[test]
    fn a_client_draws_what_frames_would_hold() {
        let [mut framed, mut drawn] = [(); 2].map(|()| Workload::new(1000, 16, 1).unwrap());
        let mut out = BytesMut::new();
        framed.append(0, &mut out);
        let (key, value) = drawn.draw();
        assert_eq!(out, encode(&key, &value).unwrap());
    }

    #[test]
    fn two_that_ascend_in_turn_write_every_key_once() {
        let mut keys = Vec::new();
        for first in [100, 101] {
            let mut workload = Workload::ascending(first, 2, 16).unwrap();
            for _ in 0..5 {
                let mut out = BytesMut::new();
                workload.append(0, &mut out);
                let digits = std::str::from_utf8(&out[key_of(&workload)]).unwrap().to_owned();
                keys.push(digits.parse::<u64>().unwrap());
            }
        }
        keys.sort_unstable();
        assert_eq!(keys, (100..110).collect::<Vec<_>>());
    }

    #[test]
    fn no_key_is_left_out_and_values_differ() {
        let mut workload = Workload::new(4, 64, 2).unwrap();
        let frames: Vec<_> = (0..100)
            .map(|_| {
                let mut out = BytesMut::new();
                workload.append(0, &mut out);
                out
            })
            .collect();
        let keys: std::collections::BTreeSet<_> =
            frames.iter().map(|frame| frame[key_of(&workload)].to_vec()).collect();
        let values: std::collections::BTreeSet<_> =
            frames.iter().map(|frame| frame[workload.put.bytes.len()..].to_vec()).collect();
        assert_eq!(keys.len(), 4);
        assert!(values.len() > 90);
    }

    #[test]
    fn a_mix_has_as_many_reads_as_it_should() {
        let mut workload = Workload::new(10, 64, 3).unwrap().reading(90, Consistency::Lease).unwrap();
        let (mut out, mut gets) = (BytesMut::new(), 0);
        let asked: Vec<Asked> = (0..1000).map(|id| workload.append(id, &mut out)).collect();
        let mut reader = FrameReader::new(1 << 20);
        reader.push(&out);
        for (id, asked) in (0..).zip(asked) {
            let frame = reader.next_frame().unwrap().unwrap();
            assert_eq!(frame.id, id);
            match (asked, frame.into_request().unwrap()) {
                (Asked::Get, Request::Read { consistency: Consistency::Lease, query, .. }) => {
                    let Ok(Query::Get { key }) = Query::decode(&query) else { panic!("not a get") };
                    assert!(key.starts_with(b"bench/00000000000") && key.len() == 6 + DIGITS, "{key:?}");
                    gets += 1;
                }
                (Asked::Put, Request::Write { command, .. }) => {
                    let Ok(Command::Put { value, .. }) = Command::decode(&command) else { panic!("not a put") };
                    assert_eq!(value.len(), 64);
                }
                other => panic!("{other:?}"),
            }
        }
        assert!((860..=940).contains(&gets), "{gets}");
    }
}
