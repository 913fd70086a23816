//! A node with two certificates: one that it shows when it is dialled, and one that it shows when it dials.
//!
//! A peer must be certified for both uses, but a handshake carries only one of the two certificates. So the node sends the
//! other one after the handshake, with a signature that proves that it has the key.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use crate::tls::algorithms::provider;
use crate::tls::filter::parse;

/// A certificate, and the intermediate ones behind it.
pub(crate) type Chain = Vec<CertificateDer<'static>>;

/// A value that both ends derive from the keys of their connection, and that no other connection has.
pub(crate) type Binding = [u8; 32];

/// What a certificate is used for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    Server,
    Client,
}

impl Use {
    /// Whether the certificate that begins `chain` lists its uses, and this one is not among them.
    pub(crate) fn is_missing_in(self, chain: &[CertificateDer<'_>]) -> bool {
        let Some(certificate) = chain.first().and_then(parse) else { return false };
        let Ok(Some(uses)) = certificate.extended_key_usage() else { return false };
        match self {
            Use::Server => !uses.value.server_auth,
            Use::Client => !uses.value.client_auth,
        }
    }

    /// The text that a [`Proof`] signs. It names the use, so that an end cannot send back the proof of the other end.
    fn signed_text(self, binding: &Binding) -> Vec<u8> {
        let prefix: &[u8] = match self {
            Use::Server => b"raft-host server certificate 1",
            Use::Client => b"raft-host client certificate 1",
        };
        [prefix, &binding[..]].concat()
    }
}

/// The certificates whose keys the other end has proved to have.
#[derive(Clone, Debug)]
pub(crate) struct Shown {
    pub(crate) for_server: Chain,
    pub(crate) for_client: Chain,
}

impl Shown {
    /// For an end that has shown one certificate.
    pub(crate) fn one(chain: Chain) -> Self {
        Shown { for_server: chain.clone(), for_client: chain }
    }

    pub(crate) fn chains(&self) -> impl Iterator<Item = &[CertificateDer<'static>]> {
        [&self.for_server[..], &self.for_client[..]].into_iter()
    }
}

/// The certificate that was not in the handshake, and the signature of its key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Proof {
    chain: Vec<Vec<u8>>,
    signature: Vec<u8>,
}

impl Proof {
    /// `None` if the key cannot sign, and then it fails in handshakes too.
    pub(super) fn sign(
        chain: &[CertificateDer<'_>],
        key: &PrivateKeyDer<'_>,
        usage: Use,
        binding: &Binding,
    ) -> Option<Self> {
        let provider = provider();
        let key = provider.key_provider.load_private_key(key.clone_key()).ok()?;
        let signer = key.choose_scheme(&provider.signature_verification_algorithms.supported_schemes())?;
        let signature = signer.sign(&usage.signed_text(binding)).ok()?;
        Some(Proof { chain: chain.iter().map(|der| der.to_vec()).collect(), signature })
    }

    /// The certificates, if the signature is right. Whether an authority has signed them is not checked here.
    pub(crate) fn verify(self, usage: Use, binding: &Binding) -> Option<Chain> {
        let chain: Chain = self.chain.into_iter().map(CertificateDer::from).collect();
        let is_signed = {
            let own = webpki::EndEntityCert::try_from(chain.first()?).ok()?;
            let text = usage.signed_text(binding);
            let algorithms = provider().signature_verification_algorithms.all;
            algorithms.iter().any(|algorithm| own.verify_signature(*algorithm, &text, &self.signature).is_ok())
        };
        is_signed.then_some(chain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_only_with_the_right_key_for_its_use_and_on_its_connection() {
        let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap());
        let proof = |key: &rcgen::KeyPair| {
            let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
            Proof::sign(std::slice::from_ref(own.cert.der()), &key, Use::Server, &[1; 32]).unwrap()
        };
        assert_eq!(proof(&own.signing_key).verify(Use::Server, &[1; 32]), Some(vec![own.cert.der().clone()]));
        assert_eq!(proof(&other.signing_key).verify(Use::Server, &[1; 32]), None);
        assert_eq!(proof(&own.signing_key).verify(Use::Client, &[1; 32]), None);
        assert_eq!(proof(&own.signing_key).verify(Use::Server, &[2; 32]), None);
    }
}
