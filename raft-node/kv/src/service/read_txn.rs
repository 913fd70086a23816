//! Transactions that cannot write. The store answers a brief one at once, and a long one in slices.

use raft_node_api::Consistency;

use super::{Done, Error, KvService};
use crate::auth::Caller;
use crate::commands::{Failure, Progress, Query, SlicedTxn, Txn, TxnReply, request};

impl KvService {
    /// Answers a transaction that cannot write, at one revision.
    pub async fn read_txn(
        &self,
        caller: Option<&Caller>,
        txn: Txn,
        consistency: Consistency,
    ) -> Result<Done<TxnReply>, Error> {
        match self.read(caller, request::ReadTxn(txn.clone()), consistency).await {
            // That attempt has checked the transaction and the caller's rights, and has brought this node up to date.
            Err(Error::Refused(Failure::TooMuchWork)) => Box::pin(self.read_in_slices(caller, txn)).await,
            outcome => outcome,
        }
    }

    async fn read_in_slices(&self, caller: Option<&Caller>, txn: Txn) -> Result<Done<TxnReply>, Error> {
        let _turn = self.leader.reading_turn().await.ok_or(Error::Busy)?;
        // All slices share one timeout.
        let attempts = &self.begin_read();
        let ask = |range| async move {
            Ok(self.ask_here(caller, &Query::TxnSlice(range), Consistency::Stale, attempts).await?.value)
        };
        loop {
            let Progress { revision, compacted, term, .. } = self.progress();
            let mut findings = match SlicedTxn::new(revision, compacted, ask).read(&txn).await {
                // A sweep waits for the turn, but a snapshot or a bump may have taken the revision away.
                Err(Error::Refused(Failure::Compacted)) if self.progress().compacted > compacted => continue,
                outcome => outcome?,
            };
            let value = tokio::task::spawn_blocking(move || findings.reply(&txn)).await.map_err(|_| Error::Stopped)?;
            return Ok(Done { revision, term, value });
        }
    }
}
