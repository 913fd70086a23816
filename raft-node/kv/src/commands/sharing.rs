//! Decoding puts, and the values in replies, without a copy. Each node decodes a command several times.
//!
//! A decoder sees only a slice. So whoever owns the bytes of a message leaves them on its thread for a while.

use std::cell::RefCell;

use bytes::Bytes;
use serde::{Deserialize as _, Deserializer};

/// The parts of a shorter message are copied faster than they are shared.
const LEAST_SHARED: usize = 1 << 10;

thread_local! {
    static SHARED: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `work`, in which the puts and values that are decoded from `encoded` keep its memory alive. `owned` gives the same
/// bytes with their owner.
#[inline]
pub(crate) fn sharing<T>(encoded: &[u8], owned: impl FnOnce() -> Option<Bytes>, work: impl FnOnce() -> T) -> T {
    let outer = (encoded.len() >= LEAST_SHARED).then(|| SHARED.replace(owned()));
    let outcome = work();
    if let Some(outer) = outer {
        SHARED.set(outer);
    }
    outcome
}

pub(super) fn shared_or_copied<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let value = <&[u8]>::deserialize(deserializer)?;
    let has_value = |shared: &&Bytes| {
        let (whole, part) = (shared.as_ptr_range(), value.as_ptr_range());
        whole.start <= part.start && part.end <= whole.end
    };
    let shared = SHARED.with_borrow(|shared| shared.as_ref().filter(has_value).map(|shared| shared.slice_ref(value)));
    Ok(shared.unwrap_or_else(|| Bytes::copy_from_slice(value)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{KeyValue, Put, decode, encode};

    #[test]
    fn a_large_value_in_a_reply_is_not_copied() {
        let encoded = encode(&KeyValue { value: vec![7; LEAST_SHARED].into(), ..KeyValue::default() });
        let decoded: KeyValue = sharing(&encoded, || Some(encoded.clone()), || decode(&encoded)).unwrap();
        assert!(encoded.as_ptr_range().contains(&decoded.value.as_ptr()));
    }

    #[test]
    fn only_a_long_command_in_the_shared_bytes_is_not_copied() {
        for (length, is_large) in [(LEAST_SHARED / 2, false), (LEAST_SHARED, true)] {
            let put = Put::new("key", vec![7; length]);
            let [encoded, other] = [(); 2].map(|()| encode(&put));
            let is_shared = |bytes: &Bytes| {
                let decoded: Put = decode(bytes).unwrap();
                assert_eq!(decoded, put);
                [decoded.key, decoded.value].iter().all(|part| bytes.as_ptr_range().contains(&part.as_ptr()))
            };
            let within = sharing(&encoded, || Some(encoded.clone()), || [is_shared(&encoded), is_shared(&other)]);
            assert_eq!(within, [is_large, false]);
            assert!(!is_shared(&encoded));
        }
    }
}
