//! The clients of a test cluster.

use raft_net::TlsIdentity;
use raft_net::pki::{DEFAULT_VALIDITY, PkiError};
use raft_node_remote::{Remote, RemoteOptions};

use super::{CLUSTER, TestCluster, TestError, Tested};
use crate::{Replicated, TryQueries};

/// The client of an application with the state `S`.
type RemoteOf<C, R, S> = Remote<C, R, <S as TryQueries>::Query, <S as TryQueries>::Answer>;

impl<A: Replicated, T: Tested<App = A>> TestCluster<T> {
    /// Connects a client whose certificate has this `name`. The nodes need
    /// [`serve_clients`](crate::ReplicaBuilder::serve_clients), so start them with [`start_with`](Self::start_with).
    ///
    /// # Errors
    /// The name is no DNS label, or no node answers.
    pub async fn remote(&self, name: &str) -> Result<RemoteOf<A::Command, A::Reply, A::State>, TestError>
    where
        A::State: TryQueries,
    {
        self.remote_with(name, RemoteOptions::default()).await
    }

    /// Like [`remote`](Self::remote), with your own settings. The network of a test cluster carries no TCP.
    ///
    /// # Errors
    /// As for `remote`.
    pub async fn remote_with(
        &self,
        name: &str,
        options: RemoteOptions,
    ) -> Result<RemoteOf<A::Command, A::Reply, A::State>, TestError>
    where
        A::State: TryQueries,
    {
        Ok(Remote::connect_with(self.addresses.values().cloned(), self.client_tls(name)?, options).await?)
    }

    /// Cuts a client and its clones off from all nodes, until [`reconnect_remote`](Self::reconnect_remote). Commands that
    /// have reached a node go on there, and their replies are lost.
    pub fn isolate_remote<C, R, Q, Answer>(&self, remote: &Remote<C, R, Q, Answer>) {
        self.network.isolate_client(remote.client());
    }

    /// Ends a client's isolation.
    pub fn reconnect_remote<C, R, Q, Answer>(&self, remote: &Remote<C, R, Q, Answer>) {
        self.network.reconnect_client(&remote.client());
    }

    /// A new certificate for the client with this `name`.
    ///
    /// # Errors
    /// The name is no DNS label.
    pub fn client_tls(&self, name: &str) -> Result<TlsIdentity, TestError> {
        let own = self.authority.issue_client(CLUSTER, name, DEFAULT_VALIDITY)?;
        let tls = TlsIdentity::from_pem(&self.authority.credentials().cert_pem, &own.cert_pem, &own.key_pem);
        Ok(tls.map_err(PkiError::from)?)
    }
}
