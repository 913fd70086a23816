//! The power is cut at each step of the move of a data directory of version 0.2.0 into the folder `member`.
//!
//! A lone member is started as etcd, so no other node can cover for a loss. Before each move its directory is given the
//! former layout again.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use raft_core::sim::schedule::Dice;
use tokio::time::sleep;
use xtask_cluster::{etcd, free_tcp_address, killed_at};

use super::Options;
use super::disk::Disk;
use super::tools::{self, FileSystem};
use crate::api::{Connection, put_request, with_prefix};
use crate::arena::RECOVERY_WITHIN;

const PAUSE: Duration = Duration::from_millis(20);
/// Files beside the node's state that have to move, too.
const KEPT: [&str; 3] = [
    "member.etcd/file",
    "set-aside-1/file",
    "snapshots/damaged-snapshot-00000000000000000001-00000000000000000001-0000000000000001",
];

/// A process, which is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Member<'a> {
    options: &'a Options,
    data_dir: PathBuf,
    log: PathBuf,
    client: SocketAddr,
    peer: SocketAddr,
}

impl Member<'_> {
    fn start(&self, mut command: Command) -> Result<Running> {
        let Member { client, peer, .. } = self;
        let flags = format!(
            "etcd --listen-client-urls http://{client} --listen-peer-urls http://{peer} \
             --initial-advertise-peer-urls http://{peer} --log-format console --data-dir"
        );
        command.args(flags.split_whitespace()).arg(&self.data_dir).stdin(Stdio::null());
        let log = File::options().create(true).append(true).open(&self.log)?;
        Ok(Running(command.stdout(log.try_clone()?).stderr(log).spawn()?))
    }

    /// Starts the member, checks that it has all `written` keys, adds one, and kills it.
    async fn check_and_write(&self, written: u32) -> Result<()> {
        let mut running = self.start(tools::command(&self.options.program))?;
        let mut connection = Connection::new(&[self.client], Dice::new(self.options.seed, 7), RECOVERY_WITHIN);
        let begin = Instant::now();
        let found = loop {
            if let Ok(read) = connection.range(with_prefix("key/")).await {
                break read.kvs.len();
            }
            let is_starting = running.0.try_wait()?.is_none() && begin.elapsed() < RECOVERY_WITHIN;
            ensure!(is_starting, "the member does not serve: see {}", self.log.display());
            sleep(PAUSE).await;
        };
        ensure!(found == written as usize, "the member has {found} of {written} keys");
        let put = connection.put(put_request(&format!("key/{written}"), b"")).await;
        put.map(drop).map_err(|failure| anyhow!("a put has failed: {failure:?}"))
    }

    /// Starts the move, and kills the member before its `nth` sync. Returns whether the move was done by then.
    async fn move_until(&self, nth: u32) -> Result<bool> {
        let mut running = self.start(killed_at("fsync", nth, &self.options.program))?;
        let folder = self.data_dir.join("member");
        let begin = Instant::now();
        loop {
            let has_ended = running.0.try_wait()?.is_some();
            let is_done = folder.join("identity").exists() && !folder.join("MOVING").exists();
            if has_ended || is_done {
                return Ok(is_done);
            }
            ensure!(begin.elapsed() < RECOVERY_WITHIN, "the data do not move: see {}", self.log.display());
            sleep(PAUSE).await;
        }
    }
}

/// Uses a new disk in `dir`. Returns the number of cuts.
pub(super) async fn cut_at_each_step(dir: &Path, options: &Options, file_system: FileSystem) -> Result<u32> {
    let mut disk = Disk::create(dir, "relocation", file_system)?;
    let (data_dir, log) = (disk.dir().join("data"), dir.join("relocation.log"));
    let folder = data_dir.join("member");
    let member = Member { options, data_dir, log, client: free_tcp_address()?, peer: free_tcp_address()? };
    member.check_and_write(0).await?;
    for path in KEPT.map(|name| folder.join(name)) {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, "")?;
    }
    let mut cuts = 0;
    loop {
        cuts += 1;
        etcd::flatten(&member.data_dir)?;
        tools::run(tools::command("sync").arg("--file-system").arg(&member.data_dir))?;
        let is_done = member.move_until(cuts).await?;
        disk.power_off()?;
        disk.power_on()?;
        member.check_and_write(cuts).await.map_err(|error| error.context(format!("after cut {cuts}")))?;
        let is_alone = fs::read_dir(&member.data_dir)?.count() == 1;
        ensure!(
            is_alone && KEPT.iter().all(|name| folder.join(name).exists()),
            "cut {cuts} has left the move unfinished"
        );
        if is_done {
            return Ok(cuts);
        }
    }
}
