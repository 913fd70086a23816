//! Connection ids and stateless resets (RFC 9000, section 10.3), with keys that outlive a process.
//!
//! A restarted node recognises the connection ids of its former process, and answers them with a reset. So its peers
//! notice the restart with their next packet.
//!
//! A reset reveals the token that ends a connection with this id, so an id must never be used again (section 10.3.2).
//! An id has 8 random bytes, and 8 of an HMAC, without which no reset is sent.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use quinn_proto::InvalidCid;
use rand::Rng;

use crate::tls::pki::{PkiError, write_file};

/// Length of each half of a connection id, in bytes.
const HALF: usize = 8;
/// Length of the file: 32 bytes for the HMACs, and 8 that are not used.
const FILE_LEN: usize = 40;

/// Keys for stateless resets and connection ids.
#[derive(Clone)]
pub(crate) struct ResetKeys {
    tokens: hmac::Key,
    ids: hmac::Key,
}

impl ResetKeys {
    pub(crate) fn random() -> Self {
        Self::from_bytes(&random_bytes())
    }

    pub(crate) fn load_or_create(path: &Path) -> Result<Self, PkiError> {
        match std::fs::read(path) {
            Ok(bytes) => {
                if let Ok(bytes) = bytes.as_slice().try_into() {
                    return Ok(Self::from_bytes(bytes));
                }
                tracing::warn!(path = %path.display(), "not a key file: replacing it");
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(PkiError::File { path: path.to_owned(), source }),
        }
        let bytes = random_bytes();
        write_file(path, &bytes, 0o600)?;
        Ok(Self::from_bytes(&bytes))
    }

    fn from_bytes(bytes: &[u8; FILE_LEN]) -> Self {
        let tokens = hmac::Key::new(hmac::HMAC_SHA256, &bytes[..32]);
        // No id is as long as this label, so no token reveals the key.
        let ids = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&tokens, b"the key for connection ids").as_ref());
        ResetKeys { tokens, ids }
    }

    pub(crate) fn endpoint_config(self) -> EndpointConfig {
        let mut config = EndpointConfig::new(Arc::new(self.tokens.clone()));
        config.cid_generator(move || Box::new(self.clone()));
        // By default one reset leaves in 20 ms, and former clients would use up those that peers need. A reset is
        // smaller than the packet that it answers, so none amplifies an attack.
        config.min_reset_interval(Duration::ZERO);
        config
    }

    fn id_of(&self, random: &[u8]) -> ConnectionId {
        ConnectionId::new(&[random, &hmac::sign(&self.ids, random).as_ref()[..HALF]].concat())
    }
}

fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

impl ConnectionIdGenerator for ResetKeys {
    fn generate_cid(&mut self) -> ConnectionId {
        self.id_of(&random_bytes::<HALF>())
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let is_own = id.get(..HALF).is_some_and(|random| self.id_of(random) == *id);
        if is_own { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        2 * HALF
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::UdpSocket;

    use super::*;
    use crate::quic::socket::{Role, bind, endpoint, endpoint_config};

    #[test]
    fn keys_survive_a_restart_and_a_damaged_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quic.keys");
        let load = || ResetKeys::load_or_create(&path).unwrap();
        let first = load().generate_cid();
        assert!(load().validate(&first).is_ok());
        std::fs::write(&path, b"short").unwrap();
        let second = load().generate_cid();
        assert!(load().validate(&first).is_err() && load().validate(&second).is_ok());
        assert!(ResetKeys::load_or_create(&dir.path().join("no/such/dir")).is_err());
    }

    /// Of 2^24 ids, 30 000 would have about 27 pairs.
    #[test]
    fn no_connection_id_is_issued_twice_and_no_changed_one_is_accepted() {
        let mut keys = ResetKeys::random();
        let ids: HashSet<_> = (0..30_000).map(|_| keys.generate_cid()).collect();
        assert_eq!(ids.len(), 30_000);
        for at in 0..2 * HALF {
            let mut id = keys.generate_cid();
            id[at] ^= 1;
            assert!(keys.validate(&id).is_err(), "{at}");
        }
    }

    /// After a restart, the packets of a peer arrive among those of all former clients.
    #[tokio::test]
    async fn every_packet_for_the_former_process_is_answered_with_its_reset_token() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("quic.keys"), [7; FILE_LEN]).unwrap();
        let socket = bind(([127, 0, 0, 1], 0).into(), 1 << 16, Role::Node).unwrap();
        let node = endpoint(endpoint_config(Some(dir.path()), 1452).unwrap(), None, socket, None).unwrap();
        let mut former = ResetKeys::from_bytes(&[7; FILE_LEN]);
        let ids: Vec<_> = (0..20).map(|_| former.generate_cid()).collect();
        let others = UdpSocket::bind("127.0.0.1:0").unwrap();
        for id in std::iter::once(&ResetKeys::random().generate_cid()).chain(&ids) {
            // A short header (RFC 9000, section 17.3.1).
            others.send_to(&[&[0x40][..], id, &[0; 60]].concat(), node.local_addr().unwrap()).unwrap();
        }
        others.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let check = move || {
            for id in ids {
                let mut answer = [0; 1500];
                let size = others.recv(&mut answer).unwrap();
                let token = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[7; 32]), &id);
                assert_eq!(answer[size - 16..size], token.as_ref()[..16]);
                assert!(size < 61 + id.len(), "it is smaller than its cause");
            }
        };
        tokio::task::spawn_blocking(check).await.unwrap();
    }
}
