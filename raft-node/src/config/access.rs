//! Checks the names in the section `[access]` of a node's file.

use raft_net::CertifiedName;

use super::{Access, ConfigError, NodeConfig, Source};

/// Refuses names that no certificate can have: the reader that is meant by one would be allowed to write. If the
/// port of etcd's API `has_other_authority` than the cluster's, a certificate there may have nearly any name.
pub(super) fn validate(
    access: &Access,
    source: &Source<'_>,
    cluster: &str,
    has_other_authority: bool,
) -> Result<(), ConfigError> {
    for (key, name) in names(access) {
        let Err(error) = CertifiedName::client(cluster, name).dns_name() else { continue };
        if CertifiedName::from_dns_name(&name.trim().to_ascii_lowercase()).is_some() {
            let problem = format!(
                "has a name that no client can have: `{name}`. Write only what was given to `cert client --name`, \
                 which is the part before `.client`"
            );
            return Err(source.invalid(key, problem));
        }
        if !has_other_authority {
            return Err(source.invalid(key, format!("has a name that no client can have: {error}")));
        }
    }
    Ok(())
}

impl NodeConfig {
    /// A warning for each name in `[access]` that only a certificate of another CA than the cluster's can have.
    pub fn access_warnings(&self) -> Vec<String> {
        let is_foreign = |name: &String| CertifiedName::client(&self.cluster, name).dns_name().is_err();
        let warning = |(key, name): (&str, &String)| {
            let name = raft_net::harmless(name);
            format!(
                "`{key}` has `{name}`, which no certificate from `raft-node cert client` can have: it applies only at \
                 the etcd port, to exactly this common name"
            )
        };
        names(&self.access).filter(|(_, name)| is_foreign(name)).map(warning).collect()
    }
}

/// All names, each with the key of its list.
fn names(access: &Access) -> impl Iterator<Item = (&'static str, &String)> {
    let administrators = access.administrators.iter().flatten().map(|name| ("access.administrators", name));
    administrators.chain(access.readers.iter().map(|name| ("access.readers", name)))
}
