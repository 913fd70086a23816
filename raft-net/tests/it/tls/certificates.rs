//! Certificates and keys as tools and people produce them, and what is said of those that cannot be used. The files
//! come from `tests/pki/make`.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::BASE64;
use raft_core::NodeId;
use raft_net::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};
use raft_net::{ClientEndpoint, Limits, NetConfig, TlsError, TlsIdentity, explain};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use testkit::{CLUSTER, Site, soon};

use crate::support::{Node, SiteExt as _};

fn file(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/pki").join(name)).unwrap()
}

pub(super) fn text(name: &str) -> String {
    String::from_utf8(file(name)).unwrap()
}

/// Several files as one: `a.pem+b.pem`.
fn joined(names: &str) -> Vec<u8> {
    names.split('+').flat_map(file).collect()
}

/// Loads these contents as authority, certificate and key, from files with these words as names.
fn load(contents: [impl AsRef<[u8]>; 3]) -> Result<TlsIdentity, TlsError> {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["the-ca", "the-cert", "the-key"].map(|name| dir.path().join(name));
    paths.iter().zip(contents).for_each(|(path, contents)| fs::write(path, contents).unwrap());
    TlsIdentity::load(&paths[0], &paths[1], &paths[2])
}

/// A PEM text in the layouts that have the same meaning.
fn layouts(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let windows = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    vec![
        ("CRLF and a byte order mark", windows.clone().into()),
        ("UTF-16 LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("CR", pem.replace('\n', "\r").into()),
        ("trailing blanks and empty lines", pem.replace('\n', "  \n\n").into()),
        ("no final line break", pem.trim_end().into()),
        ("text around it", format!("# Schlüssel\nsubject=CN = x\n{pem}-- \nregards\n").into()),
    ]
}

/// A PEM text in layouts that are no PEM any more.
fn broken_layouts(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("indented", format!("    {}", pem.replace('\n', "\n\t  ")).into()),
        ("blanks for line breaks", pem.replace('\n', " ").into()),
        ("no line breaks", pem.replace('\n', "").into()),
        ("a JSON string", format!("\"{}\"", pem.replace('/', "\\/").replace('\n', "\\r\\n")).into()),
        ("a byte order mark within the file", format!("\n\u{feff}{pem}").into()),
        ("typographic dashes", pem.replace("-----", "—–").into()),
    ]
}

#[test]
fn no_certificate_of_a_bundle_is_skipped_in_silence() {
    let refusal = |ca: Vec<u8>| load([ca, file("node.pem"), file("node.key")]).unwrap_err().to_string();
    let other = text("ca-rsa.pem");
    for (layout, broken) in broken_layouts(&other) {
        let error = refusal([file("ca.pem"), broken].concat());
        assert!(error.contains("the-ca") && error.contains("not alone on its line"), "{layout}: {error}");
    }
    let without_end = other.replace("-----END CERTIFICATE-----\n", "");
    assert!(refusal([without_end.into(), file("ca.pem")].concat()).contains("truncated"));
    let obsolete = other.replace(" CERTIFICATE", " X509 CERTIFICATE");
    assert!(refusal([file("ca.pem"), obsolete.into()].concat()).contains("obsolete label"));
}

#[test]
fn the_layout_of_a_file_does_not_matter() {
    // The authority and the intermediate that count are the first sections of their files, and then the last.
    for (ca, cert) in [
        ("ca.pem+ca-rsa.pem", "by-intermediate.pem+intermediate.pem"),
        ("ca-rsa.pem+ca.pem", "ca.pem+intermediate.pem+by-intermediate.pem"),
    ] {
        let [ca, cert, key] = [ca, cert, "node.key"].map(|names| layouts(&String::from_utf8(joined(names)).unwrap()));
        for (((layout, ca), (_, cert)), (_, key)) in ca.into_iter().zip(cert).zip(key) {
            let identity = load([ca, cert, key]).unwrap_or_else(|error| panic!("{layout}: {error}"));
            identity.expect_node(CLUSTER, NodeId(1)).unwrap();
        }
    }
}

#[test]
fn an_authority_that_is_commented_out_is_not_trusted() {
    let off: String = text("ca.pem").lines().flat_map(|line| ["# ", line, "\n"]).collect();
    let ca = off + &text("ca-rsa.pem");
    assert!(matches!(load([ca, text("node.pem"), text("node.key")]), Err(TlsError::Untrusted { .. })));
}

#[tokio::test]
async fn what_openssl_makes_serves_a_client() {
    let authority = Credentials { cert_pem: text("ca.pem"), key_pem: text("ca.key") };
    let own = CertificateAuthority::from_credentials(authority).unwrap();
    let own = own.issue_client(CLUSTER, "alice", DEFAULT_VALIDITY).unwrap();
    let client = TlsIdentity::from_pem(&text("ca.pem"), &own.cert_pem, &own.key_pem).unwrap();
    let client = ClientEndpoint::new(&client, Limits::default()).unwrap();
    let certificate = |name| CertificateDer::from_pem_slice(&file(name)).unwrap().to_vec();
    let key = |name| PrivateKeyDer::from_pem_slice(&file(name)).unwrap().secret_der().to_vec();
    let in_pem = [
        ["ca.pem", "node.pem", "node.key"],
        ["ca.pem", "rsa.pem", "rsa.key"],
        ["ca.pem", "ed25519.pem", "ed25519.key"],
        ["ca.pem", "any-usage.pem", "node.key"],
        ["ca.pem", "sha512.pem", "node.key"],
        ["ca.pem", "from-p12.pem", "from-p12.pem"],
        ["ca.key+ca.pem", "node.key+node.pem", "node.key+node.pem"],
        ["ca.pem", "intermediate.pem+by-intermediate.pem", "node.key"],
    ];
    load(["ca-p521.pem", "by-p521.pem", "node.key"].map(file)).unwrap();
    let in_der = [("node.pem", "node.key"), ("rsa.pem", "rsa.key"), ("ed25519.pem", "ed25519.key")];
    let in_der = in_der.map(|(cert, own)| [certificate("ca.pem"), certificate(cert), key(own)]);
    for (case, contents) in in_pem.map(|names| names.map(joined)).into_iter().chain(in_der).enumerate() {
        let identity = load(contents).unwrap_or_else(|error| panic!("{case}: {error}"));
        let mut node = Node::start(NetConfig::new(NodeId(1), CLUSTER, ([127, 0, 0, 1], 0).into(), identity));
        let _connection = client.connect(NodeId(1), &node.address.to_string()).await.unwrap();
        assert_eq!(soon("client", node.clients.recv()).await.unwrap().name, "alice");
    }
}

#[test]
fn an_ed25519_key_may_include_its_public_key() {
    let own = rcgen::KeyPair::from_pem(&text("ed25519.key")).unwrap();
    // Version 2 of PKCS #8: the algorithm and the private key as in version 1, and then the public key.
    let fields = [b"\x02\x01\x01", &own.serialized_der()[5..]].concat();
    // As in RFC 5958, and with the tags that ring 0.16 wrote.
    for tags in [&b"\x81\x21\x00"[..], b"\xa1\x23\x03\x21\x00"] {
        let fields = [&fields, tags, own.public_key_raw()].concat();
        let key = [&[0x30, fields.len() as u8], &fields[..]].concat();
        load([file("ca.pem"), file("ed25519.pem"), key]).unwrap();
    }
}

#[test]
fn what_cannot_be_used_is_refused_with_its_file_and_the_cause() {
    let refused = |contents: [Vec<u8>; 3], which: &str, cause: &str| {
        let error = load(contents).err().unwrap_or_else(|| panic!("{cause}: accepted")).to_string();
        assert!(error.contains(which) && error.contains(cause), "{cause}: {error}");
    };
    let node = text("node.key");
    let body: String = text("rsa.key").lines().filter(|line| !line.starts_with('-')).collect();
    let without_a_line =
        |name| text(name).lines().enumerate().filter(|(n, _)| *n != 2).flat_map(|(_, l)| [l, "\n"]).collect::<String>();
    for (key, cause) in [
        (file("encrypted.key"), "passphrase"),
        (file("encrypted.der"), "passphrase"),
        (joined("node.pem+encrypted-sec1.key"), "passphrase"),
        (file("node.p12"), "PKCS#12"),
        (file("secp256k1.key"), "secp256k1"),
        (file("ed448.key"), "Ed448"),
        (file("rsa1024.key"), "1024 bits"),
        (file("rsa.key"), "does not belong"),
        (file("node.pem"), "holds a certificate, not a private key"),
        (node.replace("EC PRIVATE", "OPENSSH PRIVATE").into(), "SSH key"),
        (node.replace("EC PRIVATE", "PUBLIC").into(), "only a public key"),
        (BASE64.encode(node.as_bytes()).into(), "base64 -d"),
        (body.into(), "without the lines"),
        (node[..node.len() - 40].into(), "truncated"),
        (without_a_line("rsa.key").into(), "corrupt"),
        (node.encode_utf16().flat_map(u16::to_be_bytes).collect(), "UTF-16 without a byte order mark"),
        (b" \r\n".into(), "empty"),
        (b"${KEY}".into(), "does not hold a private key"),
    ] {
        refused([file("ca.pem"), file("node.pem"), key], "the-key", cause);
    }
    for (ca, cert, cause) in [
        ("ca.pem", "node.csr", "signing request"),
        ("ca.pem", "node.p12", "PKCS#12"),
        ("ca.pem", "node.p7b", "PKCS#7"),
        ("ca.pem", "node.key", "holds a private key, not a certificate"),
        ("ca.pem", "version1.pem", "version 3 and a SAN"),
        ("ca-rsa.pem", "sha1.pem", "RSA with SHA-1"),
        ("ca.pem", "marked-as-ca.pem", "CA:FALSE"),
        ("ca.pem", "by-intermediate.pem", "intermediate certificate is missing"),
        ("ca-rsa.pem", "node.pem", "another CA, `CN=ca`"),
    ] {
        refused([ca, cert, "node.key"].map(file), "the-cert", cause);
    }
    let text = String::from_utf8(file("ca.pem")).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for mixed in [[text.as_bytes(), &utf16].concat(), [&utf16, text.as_bytes()].concat()] {
        refused([mixed, file("node.pem"), file("node.key")], "the-ca", "mixes UTF-8 and UTF-16");
    }
    refused([without_a_line("ca.pem").into(), file("node.pem"), file("node.key")], "the-ca", "corrupt");
    let dir = tempfile::tempdir().unwrap();
    let error = TlsIdentity::load(dir.path(), dir.path(), dir.path()).unwrap_err().to_string();
    assert!(error.contains(&format!("{}: Is a directory", dir.path().display())), "{error}");
}

#[test]
fn a_node_must_be_able_to_dial_and_to_be_dialled() {
    for cert in ["client-only.pem", "server-only.pem"] {
        let error = load(["ca.pem", cert, "node.key"].map(file)).unwrap_err().to_string();
        assert!(error.contains("needs both serverAuth and clientAuth"), "{cert}: {error}");
    }
}

#[test]
fn no_error_shows_a_key() {
    for name in ["rsa.key", "ed25519.key", "p521.key"] {
        let key = text(name);
        let line = key.lines().nth(1).unwrap();
        let der = BASE64.decode(line.as_bytes()).unwrap();
        let numbers = |bytes: &[u8]| format!("{bytes:?}").trim_matches(['[', ']']).to_owned();
        let encoded = BASE64.encode(key.as_bytes());
        let secrets = [line[40..56].to_owned(), numbers(&line.as_bytes()[40..48]), numbers(&der[30..38])];
        let check = |shown: String| {
            assert!(
                !secrets.iter().any(|secret| shown.contains(secret)) && !shown.contains(&encoded[80..96]),
                "{shown}"
            );
        };
        let damaged =
            [key.replacen("-----\n", "----", 1), key.replace("-----END", "END"), key.replace(line, &line[1..])];
        let mislabelled = format!("-----BEGIN CERTIFICATE-----\n{line}\n-----END CERTIFICATE-----\n");
        let others = damaged.into_iter().chain([mislabelled, encoded.clone()]).map(String::into_bytes);
        for form in layouts(&key).into_iter().chain(broken_layouts(&key)).map(|(_, form)| form).chain(others) {
            for place in 0..3 {
                let mut contents = ["ca.pem", "node.pem", "node.key"].map(file);
                contents[place].clone_from(&form);
                let error = load(contents).unwrap_err();
                check(format!("{error} {error:?}"));
            }
            let form = String::from_utf8_lossy(&form).into_owned();
            let credentials = Credentials { cert_pem: form.clone(), key_pem: form };
            check(format!("{credentials:?}"));
            let error = CertificateAuthority::from_credentials(credentials).unwrap_err();
            check(format!("{error} {error:?}"));
        }
        // The key itself, in place of the name of its file.
        let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
        for contents in [&key, &key.replace('\n', "\\n"), &encoded, &body] {
            let path = Path::new("pki").join(contents);
            let error = TlsIdentity::load(&path, &path, &path).unwrap_err();
            assert!(error.to_string().contains("put it into a file"), "{error}");
            check(format!("{error} {error:?} {:?}", CertificateAuthority::load(&path, &path)));
        }
    }
}

#[test]
fn the_dates_of_the_whole_chain_count_and_are_shown_beside_the_clock() {
    let identity = load(["ca.pem", "by-intermediate.pem+intermediate.pem", "node.key"].map(joined)).unwrap();
    let at = |seconds| identity.check_at(UNIX_EPOCH + Duration::from_secs(seconds));
    let (begin, end) = (1_640_995_200, 4_417_977_600);
    assert!(at(begin).is_ok() && at(end).is_ok());
    assert_eq!(identity.valid_until(), UNIX_EPOCH + Duration::from_secs(end));
    let Err(TlsError::NotYetValid(early)) = at(begin - 1) else { panic!("{:?}", at(begin - 1)) };
    let expected = "not valid before 2022-01-01 00:00:00 UTC, and this machine's clock says 2021-12-31 23:59:59 UTC";
    assert!(early.contains("the-cert") && early.ends_with(expected), "{early}");
    let Err(TlsError::Expired(late)) = at(end + 1) else { panic!("{:?}", at(end + 1)) };
    let expected = "expired at 2110-01-01 00:00:00 UTC, and this machine's clock says 2110-01-01 00:00:01 UTC";
    assert!(late.ends_with(expected), "{late}");
    assert!(matches!(identity.check_at(UNIX_EPOCH - Duration::from_secs(1)), Err(TlsError::NotYetValid(_))));
}

#[test]
fn the_dates_of_the_authority_do_not_count() {
    for cert in ["by-expired.pem", "by-expired.pem+ca-expired.pem"] {
        let identity = load(["ca-expired.pem", cert, "node.key"].map(joined)).unwrap();
        assert!(identity.valid_until() > SystemTime::now());
    }
}

#[test]
fn an_authority_from_openssl_signs() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = (dir.path().join("ca.pem"), dir.path().join("ca.key"));
    let load = |certs: &[u8], own: &[u8]| {
        fs::write(&cert, certs).unwrap();
        fs::write(&key, own).unwrap();
        CertificateAuthority::load(&cert, &key)
    };
    let bundle = String::from_utf8(joined("ca.key+ca-rsa.pem+ca.pem+ca-ed25519.pem+ca-p521.pem")).unwrap();
    for (own, trusted) in [
        ("ca.key", "ca.pem"),
        ("rsa.key", "ca-rsa.pem"),
        ("ed25519.key", "ca-ed25519.pem"),
        ("p521.key", "ca-p521.pem"),
    ] {
        for ((layout, certs), (_, own)) in layouts(&bundle).into_iter().zip(layouts(&text(own))) {
            let authority = load(&certs, &own).unwrap_or_else(|error| panic!("{layout}: {error}"));
            assert!(!authority.credentials().cert_pem.contains("PRIVATE"), "the certificate is handed out");
            let again = CertificateAuthority::from_credentials(authority.credentials().clone()).unwrap();
            let issued = again.issue_node(CLUSTER, NodeId(1), DEFAULT_VALIDITY).unwrap();
            TlsIdentity::from_pem(&text(trusted), &issued.cert_pem, &issued.key_pem).unwrap();
        }
    }
    for (own, cause) in [("node.key", "does not belong"), ("encrypted.key", "passphrase"), ("ed448.key", "Ed448")] {
        let error = load(&file("ca.pem"), &file(own)).unwrap_err().to_string();
        assert!(error.contains("ca.key") && error.contains(cause), "{error}");
    }
}

/// What a client with `own` is told when it dials `node` as node 1.
pub(super) async fn complaint(own: &TlsIdentity, node: &Node) -> String {
    let endpoint = ClientEndpoint::new(own, Limits::default()).unwrap();
    match endpoint.connect(NodeId(1), &node.address.to_string()).await {
        Ok(connection) => explain(&soon("refusal", connection.closed()).await),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn a_failed_handshake_says_whose_certificate_is_at_fault_and_why() {
    let (site, other) = (Site::new(), Site::new());
    let (alice, node) = (site.client_tls("alice"), Node::start(site.config(1)));
    let said = complaint(&alice, &Node::start(other.config(1))).await;
    assert!(said.ends_with("its certificate is signed by another CA than the one that this end trusts"), "{said}");
    let said = complaint(&alice, &Node::start(site.config(2))).await;
    assert!(said.ends_with("is for node 2 of cluster `test`, not for node 1 of cluster `test`"), "{said}");
    let stranger = site.ca().issue_client("prod", "alice", DEFAULT_VALIDITY).unwrap();
    let said = complaint(&site.tls(&stranger), &node).await;
    assert!(said.ends_with("is for node 1 of cluster `test`, not for node 1 of cluster `prod`"), "{said}");
    let (both, own) = ([&site, &other].map(|site| &*site.ca().credentials().cert_pem).concat(), other.client("alice"));
    let said = complaint(&TlsIdentity::from_pem(&both, &own.cert_pem, &own.key_pem).unwrap(), &node).await;
    assert!(said.contains("refuses this end's certificate, which is signed by another CA"), "{said}");
}
