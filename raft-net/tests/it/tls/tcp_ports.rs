//! The certificates of a TCP port for clients, and the names of those clients.

use std::fs;
use std::path::Path;

use raft_net::tcp::{CommonName, ServerIdentity, client_name};
use rcgen::string::{BmpString, TeletexString};
use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

#[test]
fn a_common_name_may_have_any_encoding_and_must_not_be_that_of_a_node() {
    let name = |value: DnValue| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, value);
        client_name(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der(), "prod", CommonName::Only)
    };
    let teletex = DnValue::TeletexString(TeletexString::try_from("a_b").unwrap());
    for value in ["a_b".into(), teletex, DnValue::BmpString(BmpString::try_from("a_b").unwrap())] {
        assert_eq!(name(value), Ok(Some("a_b".into())));
    }
    assert_eq!(name("".into()), Ok(None));
    assert_eq!(name("shop.client.prod.raft.internal".into()), Ok(Some("shop".into())));
    for other in ["shop.client.test.raft.internal", "node-1.prod.raft.internal"] {
        assert!(name(other.into()).is_err(), "{other}");
    }
}

#[test]
fn only_certificates_on_the_way_to_the_authority_limit_the_validity() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/pki");
    let dir = tempfile::tempdir().unwrap();
    let end = |names: &[&str]| {
        let chain: Vec<u8> = names.iter().flat_map(|name| fs::read(samples.join(name)).unwrap()).collect();
        fs::write(dir.path().join("chain"), chain).unwrap();
        ServerIdentity::load(&samples.join("ca.pem"), &dir.path().join("chain"), &samples.join("node.key"))
            .unwrap()
            .valid_until()
    };
    assert!(end(&["by-intermediate.pem", "intermediate.pem"]) < end(&["by-intermediate.pem"]));
    assert_eq!(end(&["node.pem", "intermediate.pem"]), end(&["node.pem"]));
    assert_eq!(end(&["by-expired.pem", "ca-expired.pem"]), end(&["by-expired.pem"]));
}
