//! Tasks that call `raft_node::client::Client`, as a program does that uses the store.
//!
//! Unlike a [`Lane`](crate::lane::Lane), the client repeats requests, finds the leader, and keeps the time. What that
//! costs is measured with these.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use raft_node::Consistency;
use raft_node::client::{Client, Error};
use tokio::sync::Notify;

use crate::lines::Line;
use crate::meter::Meter;
use crate::scenario::Call;
use crate::workload::Workload;

/// A client, and the tasks that share it. Each task makes its next call when the last one has returned.
pub(crate) struct Caller {
    this: Weak<Caller>,
    client: Client,
    call: Call,
    meter: Rc<Meter>,
    workload: RefCell<Workload>,
    stopping: Cell<bool>,
    tasks: Cell<usize>,
    /// The first error of a task, which spoils the measurement.
    failure: RefCell<Option<anyhow::Error>>,
    /// Wakes [`run`](Self::run).
    failed: Notify,
}

impl Caller {
    /// Makes a first call, so that the client has its connection to the leader, and its session.
    pub(crate) async fn open(client: Client, call: Call, meter: Rc<Meter>, mut workload: Workload) -> Result<Rc<Self>> {
        let (key, value) = workload.draw();
        // A put also before gets: only its answer shows who leads.
        client.put(&key, &value).await.context("the first put of a client")?;
        Ok(Rc::new_cyclic(|this| Caller {
            this: this.clone(),
            client,
            call,
            meter,
            workload: RefCell::new(workload),
            stopping: Cell::new(false),
            tasks: Cell::new(0),
            failure: RefCell::new(None),
            failed: Notify::new(),
        }))
    }

    /// Waits for the first error of a task: never returns `Ok`.
    pub(crate) async fn run(self: Rc<Self>) -> Result<()> {
        loop {
            self.failed.notified().await;
            self.failure.take().map_or(Ok(()), Err)?;
        }
    }

    async fn keep_calling(&self, mut begin: Instant) -> Result<()> {
        while !self.stopping.get() {
            let (key, value) = self.workload.borrow_mut().draw();
            let found = match self.call {
                Call::Put | Call::PutWithoutSession => self.client.put(&key, &value).await.map(|_| true),
                Call::Get => self.client.get(&key, Consistency::Linearizable).await.map(|value| value.is_some()),
            };
            let now = Instant::now();
            match found {
                Ok(true) => self.meter.count(),
                Ok(false) => bail!("a value was not found"),
                // Its latency counts, too: otherwise a client that lets some calls starve would look good.
                Err(Error::Timeout { .. }) => self.meter.error("timeout", 1),
                Err(error) => return Err(error.into()),
            }
            if self.meter.is_measuring() {
                self.meter.record(begin, now);
            }
            begin = now;
        }
        Ok(())
    }
}

impl Line for Caller {
    /// Starts a task. There is no open loop.
    fn issue(&self, begin: Instant, _: bool) {
        let Some(this) = self.this.upgrade() else { return };
        self.tasks.set(self.tasks.get() + 1);
        tokio::task::spawn_local(async move {
            if let Err(error) = this.keep_calling(begin).await {
                this.failure.borrow_mut().get_or_insert(error);
                this.failed.notify_one();
            }
            this.tasks.set(this.tasks.get() - 1);
        });
    }

    fn stop(&self) {
        self.stopping.set(true);
    }

    fn is_stopped(&self) -> bool {
        self.stopping.get()
    }

    fn in_progress(&self) -> usize {
        self.tasks.get()
    }

    fn give_up(&self, _: Instant) -> u64 {
        self.tasks.get() as u64
    }

    /// The client does not tell.
    fn bytes(&self) -> Option<(u64, u64)> {
        None
    }

    fn close(&self) {
        self.stop();
        let client = self.client.clone();
        tokio::spawn(async move { client.close().await });
    }
}
