//! The scenario `operator`: an operator stops, starts, empties, restores, forces, adds and removes nodes that are
//! started as etcd, and never corrects their units.
//!
//! The operator plays one [incident](incidents) after another. [Clients](probes) write and read at every node all the
//! while, and the [judge] checks their answers and each exit of a node. The network has no faults, so nodes that run
//! reach each other.
//!
//! `raft-node restore` and our own client do not exist in place of etcd, so [a short act](own_settings) comes first.
//!
//! Three nodes stay initial members with the state `new`, and the fourth lists only itself. A run fails if a node that
//! must serve or exit has not done so within a minute, and with these violations:
//!
//! - `lost write`: a directory must keep each key that was read from it. At the end, each one that may have the last
//!   copy of a key is forced and read, unless the operator has deleted it.
//! - `clusters mix`: a directory changes its cluster only when it is forced. Once a cluster has begun, it gets no key
//!   that another one has acknowledged.
//! - `revision twice`: no two writes get the same revision in one line of descent, which is a cluster and all that is
//!   recovered or restored from it.
//! - `revision goes back`: a write is above all that its line of descent had acknowledged before the write began.
//! - `both sides go on`: a forced or restored node and its former majority do not acknowledge 60 writes each, side by
//!   side.
//! - `second cluster`: empty initial members bootstrap only if all three are empty, or the operator has run
//!   `new-cluster`. Even then they do not while a listed peer has data, and answers at least once a second.
//! - `member stops`: a member of a cluster with a majority exits only if it was removed, if it refuses to be forced, if
//!   another member was forced, or if it is a lone initial member that an older cluster with a leader lists. After a
//!   restore at a member's address, only the side that was not serving first may exit. A recovered copy at another
//!   address stops nobody. Only a removed member exits with code 0.

mod incidents;
mod judge;
mod machines;
mod own_settings;
mod probes;
mod revisions;
mod steps;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::{join, join_all};
use raft_core::sim::schedule::Dice;
use tokio::time::sleep;

use self::incidents::INCIDENTS;
use self::judge::{Judge, Key};
use self::machines::{ALL, Exit, FOUNDERS, Machine, Machines};
use crate::arena::Notes;
use crate::clients::Outcomes;
use crate::deck::Deck;
use crate::journal::Journal;
use crate::report::{Aim, Report};

const POLL: Duration = Duration::from_millis(50);
const DIVERGED: &str = "member/DIVERGED";
/// Files that keep a node from starting until an operator deletes them.
const MARKERS: [&str; 2] = [DIVERGED, "member/OTHER_CLUSTER"];

struct Run {
    machines: RefCell<Machines>,
    judge: RefCell<Judge>,
    notes: RefCell<Notes>,
    /// The number of the next key.
    keys: Cell<Key>,
    /// The file of the last snapshot.
    snapshot: RefCell<String>,
    journal: Journal,
    seed: u64,
}

/// `flags` are for all nodes that are started as etcd, and the sections `more` for the files of the others. Incidents begin for `length`.
pub(crate) async fn run(
    dir: &Path,
    program: &Path,
    flags: String,
    more: &str,
    seed: u64,
    length: Duration,
    journal: Journal,
) -> Result<Report> {
    xtask_cluster::etcd::install()?;
    let mut judge = Judge::default();
    for machine in ALL {
        judge.replace(machine);
    }
    let run = Run {
        machines: RefCell::new(Machines::new(dir, program, flags)?),
        judge: RefCell::new(judge),
        notes: RefCell::default(),
        keys: Cell::new(1),
        snapshot: RefCell::default(),
        journal,
        seed,
    };
    let own_dir = dir.join("own-settings");
    let played = own_settings::play(&own_dir, program, more, &mut Dice::new(seed, 3), &run.journal).await;
    let native_writes = *played.as_ref().unwrap_or(&0);
    run.note_failure(played.map(drop));
    let operator = async {
        run.note_failure(run.operate(length).await);
        run.note_failure(run.read_last_copies().await);
    };
    let clients = join_all(ALL.map(|machine| join(run.keep_writing(machine), run.keep_asking(machine))));
    tokio::select! {
        outcome = run.supervise() => outcome?,
        _ = clients => {}
        () = operator => {}
    }
    let Judge { acknowledged, clusters, violations, .. } = run.judge.take();
    let Notes { faults, deeds, .. } = run.notes.take();
    Ok(Report {
        seed,
        nodes: ALL.len() as u64,
        seconds: run.journal.origin().elapsed().as_secs_f64(),
        operations: Outcomes { ok: (acknowledged.len() + native_writes) as u64, ..Outcomes::default() },
        faults,
        deeds,
        aim: Aim::Operator,
        ledger_entries: acknowledged.len(),
        figures: vec![
            format!("clusters         {} have acknowledged writes", clusters.len()),
            format!("native clients   {native_writes} writes across restores and a recovery"),
        ],
        violations,
        ..Report::default()
    })
}

impl Run {
    fn say(&self, text: &str) {
        self.journal.say(text);
    }

    fn note_failure(&self, outcome: Result<()>) {
        if let Err(error) = outcome {
            self.judge.borrow_mut().violations.push(format!("{error:#}"));
            self.say("the operator gives up");
        }
    }

    async fn operate(&self, length: Duration) -> Result<()> {
        self.say("in place of etcd: three founders");
        self.found(&mut Dice::new(self.seed, 1)).await.context("the cluster does not come up")?;
        self.save(FOUNDERS[0]).await?;
        let end = Instant::now() + length;
        let mut deck = Deck::new(&INCIDENTS);
        for turn in 100.. {
            // Each incident has dice of its own, so the timing of one does not change the choices of the next.
            let mut dice = Dice::new(self.seed, turn);
            let incident = deck.deal(&mut dice);
            self.say(&format!("incident: {incident:?}"));
            self.notes.borrow_mut().count(&format!("{incident:?}"));
            self.play(incident, &mut dice).await?;
            if Instant::now() >= end {
                break;
            }
            self.tidy_up(&mut dice).await?;
        }
        Ok(())
    }

    /// Forces each directory that has had a key which no later directory has. The judge checks the first read there.
    async fn read_last_copies(&self) -> Result<()> {
        self.say("the operator looks for the last copy of each key");
        let mut found = BTreeSet::new();
        let count = self.judge.borrow().directories.len();
        for number in (0..count).rev() {
            self.stop(&ALL)?;
            let machine = {
                let mut judge = self.judge.borrow_mut();
                let directory = &judge.directories[number];
                if directory.is_deleted || directory.keys.is_subset(&found) {
                    continue;
                }
                let machine = directory.machine;
                judge.in_use.insert(machine, number);
                machine
            };
            let markers = MARKERS.map(|name| self.machines.borrow().data(number).join(name));
            markers.iter().filter(|marker| marker.exists()).try_for_each(fs::remove_file)?;
            self.force_alone(machine).await.with_context(|| format!("lost write: data-{number} cannot be read"))?;
            found.extend(&self.judge.borrow().at(machine).keys);
        }
        Ok(())
    }

    /// Hands exits to the judge, and prints its verdicts, for ever.
    async fn supervise(&self) -> Result<()> {
        let mut printed = 0;
        loop {
            for machine in ALL {
                if let Some(exit) = self.machines.borrow_mut().reap(machine)? {
                    self.exited(machine, &exit);
                }
            }
            for violation in &self.judge.borrow().violations[printed..] {
                self.say(&format!("VIOLATION {violation}"));
                printed += 1;
            }
            sleep(POLL).await;
        }
    }

    fn exited(&self, machine: Machine, exit: &Exit) {
        self.say(&format!("    node {machine} has ended with {}: {}", exit.status, exit.last_line));
        self.judge.borrow_mut().exited(machine, exit);
    }
}
