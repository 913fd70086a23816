//! Certificates as other tools make them: they name hosts, and have any common name.

use std::fs;
use std::path::PathBuf;

use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyPair};
use testkit::Cluster;
use testkit::etcd::Member;

pub(super) const BOTH: &[ExtendedKeyUsagePurpose] = &[ServerAuth, ClientAuth];

/// Its files are `ca.pem` and `crl.pem`.
pub(super) struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

fn serial(name: &str) -> rcgen::SerialNumber {
    name.as_bytes().to_vec().into()
}

impl Authority {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(cluster.path("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        let authority = Authority { dir: cluster.dir().to_owned(), issuer: Issuer::new(params, key) };
        authority.revoke(&[]);
        authority
    }

    /// Writes `NAME.pem` and `NAME.key`. A name like `a+b` stands for two common names.
    pub(super) fn issue(&self, name: &str, hosts: &[&str], uses: &[ExtendedKeyUsagePurpose]) {
        let mut params =
            CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>()).unwrap();
        // rcgen keeps one value for each type, but does not see that the second is the type of common names, too.
        for (kind, name) in
            [DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])].into_iter().zip(name.split('+'))
        {
            params.distinguished_name.push(kind, name);
        }
        params.extended_key_usages = uses.to_vec();
        params.serial_number = Some(serial(name));
        let key = KeyPair::generate().unwrap();
        fs::write(self.dir.join(format!("{name}.pem")), params.signed_by(&key, &self.issuer).unwrap().pem()).unwrap();
        fs::write(self.dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// Issues a certificate for the name and the peer address of each member.
    pub(super) fn issue_to(&self, members: &[Member]) {
        members.iter().for_each(|member| self.issue(member.name, &[&member.peer.ip().to_string()], BOTH));
    }

    pub(super) fn revoke(&self, names: &[&str]) {
        let revocation_time = rcgen::date_time_ymd(2020, 1, 1);
        let revoked = |name: &&str| rcgen::RevokedCertParams {
            serial_number: serial(name),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: revocation_time,
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        fs::write(self.dir.join("crl.pem"), list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
    }
}
