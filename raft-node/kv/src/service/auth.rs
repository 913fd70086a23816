//! What a running node knows of [users and roles](crate::auth), and how it refuses a request early.
//!
//! The store has the last word. But a command that it refuses has taken an entry by then, and the leader renews and ends
//! leases in memory first.

use std::sync::Arc;

use bytes::Bytes;
use raft_node_api::Consistency;
use raft_node_api::protocol::Response;
use raft_node_runtime::cluster::route::Repeat;
use tokio::time::timeout;

use super::decoded::Decoded;
use super::leader::BUSY;
use super::leases::CONFIRMED_WITHIN;
use super::{Done, Error, KvService};
use crate::auth::{self, Auth, Caller, Need};
use crate::commands::{self, AuthFailure, Command, MAX_RENEWALS, Phase, Request};

impl KvService {
    /// The users and roles as this node has applied them.
    pub fn auth(&self) -> Arc<Auth> {
        self.store().auth()
    }

    /// The same as of now, unless there is no leader to ask.
    pub async fn recent_auth(&self) -> Result<Arc<Auth>, Error> {
        if self.raft().leader().borrow().is_some() {
            Box::pin(self.state()).await?;
        }
        Ok(self.auth())
    }

    /// Checks needs that do not come before the store. A refusal is never for being behind, and nor is the role `root` granted.
    pub async fn authorize(&self, caller: Option<&Caller>, needs: &[Need]) -> Result<(), Error> {
        let auth = self.auth();
        if !auth.is_used() || (auth.check(caller, needs).is_ok() && !needs.contains(&Need::Root)) {
            return Ok(());
        }
        Ok(self.recent_auth().await?.check(caller, needs)?)
    }

    /// Has the leader carry out a command for users and roles. Returns when this node has applied it.
    pub async fn write_auth<R: Request<Message = auth::AuthCommand>>(
        &self,
        caller: Option<&Caller>,
        command: R,
    ) -> Result<Done<R::Reply>, Error> {
        let command = &command.into_message();
        let attempts = self.router.begin(Repeat::Never);
        // The store would refuse the command, so its hash is kept out of the log.
        if self.wait_until_on(&attempts).await?.upgrade != Phase::On {
            self.state().await?;
            if self.progress().upgrade != Phase::On {
                return Err(AuthFailure::NotUpgraded.into());
            }
        }
        let done = self.submit(attempts, None, self.wrap(caller, command.encode())).await?;
        // It has taken effect, whether this node hears of it or not.
        let _ = self.catch_up().await;
        Ok(done)
    }

    /// A cluster that has never had a user gets the same bytes as before there were any.
    pub fn wrap(&self, caller: Option<&Caller>, message: Bytes) -> Bytes {
        match caller {
            Some(caller) if self.auth().is_used() => auth::wrap(caller, &message),
            _ => message,
        }
    }

    /// Whether this node knows that the caller of the `encoded` command has the rights for it.
    pub(super) fn has_rights(&self, encoded: &[u8], decoded: Option<&Decoded<'_>>) -> bool {
        if !self.auth().is_enabled() {
            return true;
        }
        let (caller, wrapped) = auth::unwrap(encoded);
        let needs = match decoded {
            Some(Decoded::History(command)) => auth::needs_of_history(command),
            _ => auth::needs_of_command(wrapped),
        };
        self.auth().rights(caller.as_ref(), &needs).is_ok()
    }

    /// Refuses a command before it is proposed. It comes `encoded` with its wrapper, and decoded if it is one of history. An
    /// error is its response.
    pub(super) async fn refuse_early(&self, encoded: &Bytes, command: Option<&Command>) -> Result<(), Response> {
        let (caller, wrapped) = auth::unwrap(encoded);
        let is_limited =
            self.auth().rights(caller.as_ref(), &auth::needs_of_command(wrapped)).map(|rights| rights.is_some());
        match (is_limited, command) {
            (Err(_), _) => self.dry_run(encoded, Consistency::Linearizable).await,
            (Ok(true), Some(Command::Revoke { .. })) => self.dry_run_as_leader(encoded).await,
            // The lease must not expire while other queries hold up the store. An entry overtakes them.
            (Ok(true), Some(Command::Renew { leases })) if leases.len() <= MAX_RENEWALS => {
                match timeout(CONFIRMED_WITHIN, self.dry_run_as_leader(encoded)).await {
                    Ok(verdict) => verdict,
                    Err(_) => Err(self.leader.propose(encoded.clone(), None).await),
                }
            }
            (Ok(_), _) => Ok(()),
        }
    }

    /// A leader has applied all that was acknowledged.
    async fn dry_run_as_leader(&self, command: &[u8]) -> Result<(), Response> {
        self.leader.own_term()?;
        self.dry_run(command, Consistency::Stale).await
    }

    async fn dry_run(&self, command: &[u8], consistency: Consistency) -> Result<(), Response> {
        let leader = &self.leader;
        let _turn = leader.brief_turn().await.ok_or(BUSY)?;
        let answer =
            leader.raft.read(auth::dry_run(command), consistency).await.map_err(|error| leader.failed(&error))?;
        let verdict = commands::decode::<commands::Response<()>>(&answer).and_then(|response| response.result);
        verdict.map_err(|failure| leader.reply::<()>(Err(failure)))
    }
}
