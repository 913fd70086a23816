//! Which clients may do what, by the names in their certificates.

use std::collections::BTreeSet;

use raft_node_api::protocol::{DEFAULT_ADMINISTRATOR, Request, Response};
use serde::Deserialize;

/// Rights of clients, by the names in their certificates. All may read, and ask for a node's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Access {
    /// The only clients that may change the membership, transfer leadership, ask for snapshots and backups, and manage
    /// users and roles. Without this list, only `admin` may. With an empty list, no client may. A node's own
    /// certificate needs no entry.
    pub administrators: Option<BTreeSet<String>>,
    /// The clients that may only read, even if they are listed as administrators.
    pub readers: BTreeSet<String>,
}

/// What a client may do. Each right includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Right {
    /// Read keys and the status.
    Read,
    /// Change keys.
    Write,
    /// Change the membership, transfer leadership, and have snapshots and backups made.
    Administer,
}

/// What the etcd port knows of a client after the TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PortClient<'a> {
    /// It has shown no certificate, and the port allows that.
    NoCertificate,
    /// Its certificate has no name, or the port ignores names.
    Unnamed,
    /// Its certificate has this name.
    Named(&'a str),
}

impl Access {
    /// The most that `client` may do.
    pub fn right(&self, client: &str) -> Right {
        let is_administrator = match &self.administrators {
            Some(administrators) => administrators.contains(client),
            None => client == DEFAULT_ADMINISTRATOR,
        };
        if self.readers.contains(client) {
            Right::Read
        } else if is_administrator {
            Right::Administer
        } else {
            Right::Write
        }
    }

    /// The most that a client of the etcd port may do. `None` refuses the client: it has no name, so it may be one of
    /// those that the lists restrict.
    ///
    /// etcd's rule is that everybody administers until authentication is on. That is the default in etcd mode, whose
    /// tools have their own names, and for a client without a certificate, which may log in as `root`.
    pub fn right_at_etcd_port(&self, client: PortClient<'_>, is_etcd_mode: bool) -> Option<Right> {
        let follows_etcd = is_etcd_mode && self.administrators.is_none();
        match client {
            PortClient::Named(name) if follows_etcd && !self.readers.contains(name) => Some(Right::Administer),
            PortClient::Named(name) => Some(self.right(name)),
            PortClient::Unnamed | PortClient::NoCertificate if *self != Access::default() => None,
            PortClient::Unnamed if !follows_etcd => Some(Right::Write),
            PortClient::Unnamed | PortClient::NoCertificate => Some(Right::Administer),
        }
    }

    /// Who may administer the cluster, in words for a client that may not.
    pub fn who_administers(&self) -> String {
        match self.administrators {
            Some(_) => {
                "only the clients in `access.administrators` may, unless they are in `access.readers`".to_owned()
            }
            None => format!("only `{DEFAULT_ADMINISTRATOR}` may, unless `access.administrators` names other clients"),
        }
    }

    /// Checks whether `client` may make this request.
    ///
    /// # Errors
    /// The response that the client gets instead.
    pub fn admit(&self, client: &str, request: &Request) -> Result<(), Response> {
        let needed = match request {
            Request::Read { .. } | Request::Status { .. } => Right::Read,
            Request::Write { .. } => Right::Write,
            Request::Transfer { .. }
            | Request::Snapshot { .. }
            | Request::Member { .. }
            | Request::Backup { .. }
            | Request::Bootstrap { .. } => Right::Administer,
        };
        self.require(client, needed)
    }

    /// Checks whether `client` has the right that is `needed`. An error is the response that it gets instead.
    pub(crate) fn require(&self, client: &str, needed: Right) -> Result<(), Response> {
        let what = match needed {
            // Every client has this right.
            Right::Read => return Ok(()),
            _ if self.right(client) >= needed => return Ok(()),
            Right::Write => "write: it is in `access.readers`".to_owned(),
            Right::Administer => format!("administer the cluster: {}", self.who_administers()),
        };
        Err(Response::BadRequest(format!(
            "the client `{client}` may not {what}; see `[access]` in the file of the node"
        )))
    }
}

#[cfg(test)]
mod tests {
    use raft_core::GroupId;
    use raft_node_api::Consistency;

    use super::*;

    #[test]
    fn each_client_may_do_what_the_file_says() {
        let group = GroupId::FIRST;
        let read = Request::Read { group, consistency: Consistency::default(), query: "k".into() };
        let all = [
            read,
            Request::Status { group },
            Request::Write { group, command: "c".into() },
            Request::Snapshot { group },
        ];
        let may = |access: &Access, client: &str| all.each_ref().map(|request| access.admit(client, request).is_ok());
        assert_eq!(may(&Access::default(), "admin"), [true; 4]);
        assert_eq!(may(&Access::default(), "anybody"), [true, true, true, false]);
        let access: Access = toml::from_str("administrators = ['admin']\nreaders = ['dashboard']").unwrap();
        assert_eq!(may(&access, "admin"), [true; 4]);
        assert_eq!(may(&access, "shop"), [true, true, true, false]);
        assert_eq!(may(&access, "dashboard"), [true, true, false, false]);
        assert!(toml::from_str::<Access>("writers = []").is_err());
    }

    #[test]
    fn a_reader_stays_one_although_it_is_among_the_administrators() {
        let access: Access = toml::from_str("administrators = ['admin', 'both']\nreaders = ['both']").unwrap();
        let rights = ["admin", "shop", "both"].map(|client| access.right(client));
        assert_eq!(rights, [Right::Administer, Right::Write, Right::Read]);
    }

    #[test]
    fn the_etcd_port_follows_etcd_only_in_etcd_mode_and_without_a_certificate() {
        use PortClient::{Named, NoCertificate, Unnamed};
        let [read, write, all] = [Right::Read, Right::Write, Right::Administer].map(Some);
        // The section, the client, and its right in native mode and in etcd mode.
        let cases = [
            ("", Named("admin"), all, all),
            ("", Named("shop"), write, all),
            ("", Unnamed, write, all),
            ("", NoCertificate, all, all),
            ("readers = ['admin']", Named("admin"), read, read),
            ("readers = ['admin']", Named("shop"), write, all),
            ("readers = ['admin']", Unnamed, None, None),
            ("administrators = ['ops']", Named("ops"), all, all),
            ("administrators = ['ops']", Named("admin"), write, write),
            ("administrators = ['ops']", NoCertificate, None, None),
        ];
        for (section, client, in_native_mode, in_etcd_mode) in cases {
            let access: Access = toml::from_str(section).unwrap();
            let rights = [false, true].map(|is_etcd_mode| access.right_at_etcd_port(client, is_etcd_mode));
            assert_eq!(rights, [in_native_mode, in_etcd_mode], "{client:?} with `{section}`");
        }
    }
}
