//! A delayed link between the nodes, which their clients do not cross.
//!
//! This program and all nodes share a network namespace with one tun device. Nodes listen at [`NEAR`], its address, so
//! clients reach them directly. Peers know each other at [`FAR`], which is routed into the device. There the [`relay`]
//! takes each packet, and later returns it as one from `FAR` to `NEAR`.

mod relay;

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, io, thread};

use anyhow::{Context, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tappers::Tun;
use xtask_cluster::flags::{self, Delay};
use xtask_cluster::{SYSTEM_PROGRAMS, network};

use self::relay::Link;

/// Both are from the range that RFC 2544 reserves for benchmarks.
const NEAR: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const FAR: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 2);
/// Packets that may wait for the relay to read them. The kernel drops further ones, which would add to the loss.
/// Recent kernels refuse a longer queue.
const QUEUE: u32 = 32_767;
/// Environment variable with the id of the process that has entered its namespace.
const ENTERED: &str = "RAFT_LOAD_IN_NAMESPACE";

/// How the nodes reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    Loopback,
    /// Only after [`enter_delayed`].
    Delayed,
}

impl Network {
    pub(crate) fn of(delay: Delay) -> Network {
        if delay.is_given() { Network::Delayed } else { Network::Loopback }
    }

    /// Where a node listens, given a free address on the loopback device.
    pub(crate) fn listen(self, free: SocketAddr) -> SocketAddr {
        match self {
            Network::Loopback => free,
            Network::Delayed => SocketAddr::from((NEAR, free.port())),
        }
    }

    /// Where its peers reach the node that listens at `listen`.
    pub(crate) fn advertised(self, listen: SocketAddr) -> SocketAddr {
        match self {
            Network::Loopback => listen,
            Network::Delayed => SocketAddr::from((FAR, listen.port())),
        }
    }
}

/// Makes the link, if the flags ask for one. It lasts as long as this process.
///
/// For that, the program starts anew in a namespace, with the same arguments, and the call returns only there.
pub(crate) fn enter_delayed(delay: Delay) -> Result<()> {
    if !delay.is_given() {
        return Ok(());
    }
    if !has_entered() {
        network::check_tun()?;
        let mut command = network::unshare();
        return start_anew(command.arg(env::current_exe()?));
    }
    let device = Arc::new(device()?);
    let link = Link {
        one_way: Duration::from_secs_f64(delay.round_trip.unwrap_or(0.0) / 2000.0),
        loss: delay.loss.unwrap_or(0.0) / 100.0,
    };
    let (queue, queued) = mpsc::channel();
    let reader = Arc::clone(&device);
    spawn("relay-in", move || link.accept(|buffer| reader.recv(buffer), &queue, SmallRng::seed_from_u64(1)))?;
    spawn("relay-out", move || relay::deliver(&queued, |packet| device.send(packet).map(drop)))
}

/// Makes the loopback device as narrow as the flags ask, if they do. It starts the program anew, like [`enter_delayed`].
pub(crate) fn enter_narrow(link: flags::Link) -> Result<()> {
    if !link.is_given() || has_entered() {
        return Ok(());
    }
    start_anew(&mut link.command(&env::current_exe()?))
}

/// Whether this process was started by [`start_anew`]. `exec` keeps the id of the process, so a value that is inherited
/// from another process does not count.
fn has_entered() -> bool {
    env::var(ENTERED).is_ok_and(|entered| entered == std::process::id().to_string())
}

/// Replaces this process by `command`, which runs this program in a namespace. Returns only if that fails.
fn start_anew(command: &mut Command) -> Result<()> {
    network::check_namespaces()?;
    let error = command.args(env::args_os().skip(1)).env(ENTERED, std::process::id().to_string()).exec();
    Err(error).context("cannot start `unshare`")
}

/// Makes the tun device and the route into it.
fn device() -> Result<Tun> {
    let device = Tun::new().context("cannot make a tun device")?;
    let name = device.name()?.name().to_string_lossy().into_owned();
    ip("link set lo up")?;
    ip(&format!("link set {name} mtu {} txqueuelen {QUEUE} up", relay::MTU))?;
    ip(&format!("address add {NEAR}/32 dev {name}"))?;
    // TCP gets the congestion control that most machines have, whatever the default of this one.
    ip(&format!("route add {FAR}/32 dev {name} congctl cubic"))?;
    Ok(device)
}

fn ip(arguments: &str) -> Result<()> {
    let mut path = env::var_os("PATH").unwrap_or_default();
    path.push(format!(":{SYSTEM_PROGRAMS}"));
    let output = Command::new("ip").env("PATH", path).args(arguments.split(' ')).stdin(Stdio::null()).output();
    let output = output.context("cannot start `ip`; it is in the package iproute2")?;
    ensure!(output.status.success(), "`ip {arguments}` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Runs one half of the relay. If that fails, the nodes lose each other, and so the trial fails too.
fn spawn(name: &str, half: impl FnOnce() -> io::Result<()> + Send + 'static) -> Result<()> {
    let run = || {
        if let Err(error) = half() {
            eprintln!("the relay between the nodes has failed: {error}");
        }
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop).context("cannot start the relay")
}
