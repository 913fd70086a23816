//! The reader: one thread that reads entries which are no longer in memory, of all groups, for followers that lag and for restarts.

use std::sync::mpsc::{Sender, channel};
use std::thread::{Builder, JoinHandle};

use raft_core::{Fetch, Input};
use raft_storage::StorageReader;

use super::inbox::{Inbox, Internal, News, PanicGuard};
use crate::base::error::Fatal;
use crate::base::requests::request::Life;

/// Entries to be read, and the group that needs them.
pub(crate) type Question = (Life, Fetch);

/// Starts the reader. It ends when the sender is dropped, or when a read fails: then the node stops.
pub(crate) fn spawn<R: StorageReader>(storage: R, inbox: Inbox) -> std::io::Result<(Sender<Question>, JoinHandle<()>)> {
    let (sender, queue) = channel::<Question>();
    let thread = Builder::new().name("raft-reader".into()).spawn(move || {
        let _guard = PanicGuard::new("reader", &inbox);
        while let Ok((life, Fetch { id, first, last, max_bytes })) = queue.recv() {
            match storage.entries(life.group, first, last, max_bytes) {
                Ok(entries) => inbox.send(News::Group(life, Internal::Core(Input::Fetched { id, entries }))),
                Err(error) => return inbox.send(News::Fatal(Fatal::Storage(error))),
            }
        }
    })?;
    Ok((sender, thread))
}
