//! Which certificates a list revokes, and what it keeps when it is signed anew.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::*;

#[test]
fn a_serial_is_read_as_openssl_prints_it() {
    for text in ["0a1b", "serial=0A1B\n", "00:0a:1b"] {
        assert_eq!(text.parse::<Serial>().unwrap().to_string(), "0a1b");
    }
    for text in ["", "a1b", "0x0a1b", "billing", &"11".repeat(21)] {
        assert!(text.parse::<Serial>().is_err(), "{text}");
    }
}

#[test]
fn no_list_in_a_file_is_passed_over() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
    let pem = ca.sign_list(&RevocationList::default()).unwrap();
    let der = Source::in_memory(&pem).revocation_lists(LIST).unwrap().remove(0);
    let (pem, der) = (pem.as_bytes(), &der[..]);
    let is_read = |parts: [&[u8]; 2]| {
        std::fs::write(&file, parts.concat()).unwrap();
        RevocationList::load(file.path()).is_ok()
    };
    assert!(is_read([pem, pem]) && is_read([der, der]) && is_read([der, b"\n"]));
    assert!(!is_read([pem, der]) && !is_read([der, pem]) && !is_read([der, &der[..50]]));
}

#[test]
fn a_list_keeps_its_entries_and_takes_only_certificates_of_its_authority() {
    let dir = tempfile::tempdir().unwrap();
    let saved = |text: &str| {
        let path = dir.path().join("file");
        std::fs::write(&path, text).unwrap();
        path
    };
    let [ca, other] = [(); 2].map(|()| CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap());
    let client = ca.issue_client("c", "x", DEFAULT_VALIDITY).unwrap();
    let with_authority = saved(&format!("{}{}", ca.credentials().cert_pem, client.cert_pem));
    assert_eq!(ca.serials_in(&with_authority).unwrap(), [client.serial().unwrap()]);
    assert!(other.serials_in(&with_authority).unwrap_err().to_string().contains("another CA"));
    assert!(ca.serials_in(&saved(&ca.credentials().cert_pem)).is_err());

    let mut list = RevocationList::default();
    // The second has its highest bit set, which takes a further byte in DER.
    let serials = [client.serial().unwrap(), "ff01".parse().unwrap()];
    for serial in &serials {
        assert!(list.add(serial.clone()));
        list = RevocationList::load(&saved(&ca.sign_list(&list).unwrap())).unwrap();
    }
    assert_eq!((list.version().number, list.version().entries), (2, 2));
    assert!(serials.into_iter().all(|serial| !list.add(serial)));
}

/// A CA that numbers its certificates as it is told to.
struct Ca {
    own: CertificateDer<'static>,
    authority: CertificateAuthority,
    issuer: Issuer<'static, KeyPair>,
}

fn params(name: &str, serial: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.into());
    params
}

fn loaded(pem: &str) -> RevocationList {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, pem).unwrap();
    RevocationList::load(file.path()).unwrap()
}

impl Ca {
    fn new(name: &str, serial: u64, parent: Option<&Ca>) -> Ca {
        let key = KeyPair::generate().unwrap();
        let mut params = params(name, serial);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer).unwrap(),
            None => params.self_signed(&key).unwrap(),
        };
        let credentials = Credentials { cert_pem: own.pem(), key_pem: key.serialize_pem() };
        let authority = CertificateAuthority::from_credentials(credentials).unwrap();
        Ca { own: own.der().clone(), authority, issuer: Issuer::new(params, key) }
    }

    /// A new certificate, and this CA's behind it.
    fn chain(&self, serial: u64) -> Vec<CertificateDer<'static>> {
        let leaf = params("leaf", serial).signed_by(&KeyPair::generate().unwrap(), &self.issuer).unwrap();
        vec![leaf.der().clone(), self.own.clone()]
    }

    fn revoke(&self, mut list: RevocationList, serial: u64) -> RevocationList {
        list.add(Serial(serial.into()));
        loaded(&self.authority.sign_list(&list).unwrap())
    }
}

#[test]
fn an_entry_matches_issuer_and_serial_number_unless_its_issuer_is_unknown() {
    let root = Ca::new("root", 1, None);
    let second_root = Ca::new("second root", 1, None);
    let renewed_root = Ca::new("root", 2, None);
    let stranger = Ca::new("stranger", 1, None);
    let for_nodes = Ca::new("nodes", 1000, Some(&root));
    let for_clients = Ca::new("clients", 1001, Some(&root));
    let known = KnownCas::new(&[root.own.clone(), second_root.own.clone()], &for_nodes.chain(7));
    let padded = [for_nodes.chain(5), stranger.chain(6)].concat();
    let cases = [
        ("its own issuer", &for_nodes, 1000, for_nodes.chain(1000), true),
        ("the number of its intermediate CA", &for_nodes, 1000, for_nodes.chain(5), false),
        ("its intermediate CA is revoked", &root, 1000, for_nodes.chain(5), true),
        ("the root has not issued it", &root, 5, for_nodes.chain(5), false),
        ("another trusted CA", &second_root, 5, root.chain(5), false),
        ("a CA in the node's own chain", &for_nodes, 5, for_clients.chain(5), false),
        ("a CA that only the other end names", &for_clients, 1001, for_clients.chain(5), false),
        ("the same CA with a new key", &renewed_root, 5, root.chain(5), true),
        ("an unknown CA", &stranger, 5, for_nodes.chain(5), true),
        ("an unknown CA, and another number", &stranger, 6, for_nodes.chain(5), false),
        ("the other end cannot make a CA known", &stranger, 5, padded, true),
    ];
    for (case, listed_by, serial, chain, is_revoked) in cases {
        let list = listed_by.revoke(RevocationList::default(), serial);
        assert_eq!(list.revokes(&chain, &known), is_revoked, "{case}");
    }
}

#[test]
fn signing_leaves_the_entries_of_another_issuer_with_that_issuer() {
    let [old, new] = ["old", "new"].map(|name| Ca::new(name, 1, None));
    let known = KnownCas::new(&[old.own.clone(), new.own.clone()], &[]);
    let before = old.revoke(RevocationList::default(), 5);
    let version = before.version();
    let list = new.revoke(before, 6);
    let chains = [old.chain(5), old.chain(6), new.chain(5), new.chain(6)];
    assert_eq!(chains.map(|chain| list.revokes(&chain, &known)), [true, false, false, true]);
    assert!(list.version() > version);
}
