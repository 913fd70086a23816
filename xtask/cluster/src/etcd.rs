//! The real etcd, for tests and benchmarks that compare with it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::{cache_dir, free_tcp_address, leashed, tail};

/// Names a folder with `etcd`, `etcdctl` and `etcdutl` of version 3.5, to be used instead of Debian's.
const OWN_FOLDER: &str = "RAFT_TEST_ETCD";
/// Debian 13, the first with etcd 3.5.
const RELEASE: &str = "trixie";
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
const START_WITHIN: Duration = Duration::from_mins(1);

/// The folder with the programs `etcd`, `etcdctl` and `etcdutl`, and Debian's file `copyright` for them.
///
/// The first call on a machine unpacks Debian's packages into the [`cache_dir`], while other callers wait. That needs
/// no special rights, and changes nothing in the system.
pub fn install() -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os(OWN_FOLDER) {
        return Path::new(&folder).canonicalize().with_context(|| format!("{OWN_FOLDER} names no folder"));
    }
    let cache = cache_dir().context("neither XDG_CACHE_HOME nor HOME is set");
    cache.and_then(|cache| once(&cache.join("etcd-3.5"), |work| unpack(work, None))).with_context(|| {
        format!(
            "cannot install etcd 3.5 from Debian 13; or set {OWN_FOLDER} to a folder with etcd, etcdctl and etcdutl"
        )
    })
}

/// Like [`install`], but for another processor, which is named as Debian does: `arm64`.
pub fn install_for(architecture: &str) -> Result<PathBuf> {
    let cache = cache_dir().context("neither XDG_CACHE_HOME nor HOME is set")?;
    once(&cache.join(format!("etcd-3.5-{architecture}")), |work| unpack(work, Some(architecture)))
        .with_context(|| format!("cannot fetch etcd 3.5 for {architecture} from Debian 13"))
}

/// Gives the data directory of a stopped member the layout of version 0.2.0, which had no folder `member`.
pub fn flatten(data_dir: &Path) -> Result<()> {
    let folder = data_dir.join("flattened");
    fs::rename(data_dir.join("member"), &folder)?;
    ["snap", "wal"].into_iter().try_for_each(|name| fs::remove_dir_all(folder.join(name)))?;
    for entry in fs::read_dir(&folder)?.collect::<Result<Vec<_>, _>>()? {
        fs::rename(entry.path(), data_dir.join(entry.file_name()))?;
    }
    Ok(fs::remove_dir(folder)?)
}

/// Makes `folder` unless it exists. `make` gets an empty folder to work in, and returns the part of it that is to stay.
fn once(folder: &Path, make: impl FnOnce(&Path) -> Result<PathBuf>) -> Result<PathBuf> {
    if !folder.is_dir() {
        let [lock, work] = ["lock", "partial"].map(|extension| folder.with_added_extension(extension));
        let lock = folder.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create(lock));
        let lock = lock.with_context(|| format!("cannot write beside {}", folder.display()))?;
        lock.lock()?;
        if !folder.is_dir() {
            // An attempt that was killed may have left it.
            let _ = fs::remove_dir_all(&work);
            fs::create_dir(&work)?;
            let made = make(&work).and_then(|made| Ok(fs::rename(made, folder)?));
            fs::remove_dir_all(&work)?;
            made?;
        }
    }
    Ok(folder.to_owned())
}

/// Without an `architecture`, unpacks the programs for this machine and tries them.
fn unpack(work: &Path, architecture: Option<&str>) -> Result<PathBuf> {
    let format = "$(RELEASE) $(COMPONENT) $(REPO_URI)";
    let sources = output(Command::new("apt-get").args(["indextargets", "--no-release-info", "--format", format]))?;
    let mirror = mirror(&sources).context("apt's sources name no mirror of Debian")?;
    fs::write(work.join("sources.list"), format!("deb [signed-by={KEYRING}] {mirror} {RELEASE} main\n"))?;
    fs::create_dir_all(work.join("lists/partial"))?;
    fs::create_dir(work.join("empty"))?;
    // Proxies stay as the system has them. Its hooks, which clean and refresh its own caches, must not run.
    let settings = format!(
        r#"#clear APT::Update;
        #clear Acquire::IndexTargets::deb::DEP-11;
        Acquire {{ Languages "none"; Retries "3"; }};
        Dir::Etc {{ SourceList "{work}/sources.list"; SourceParts "{work}/empty"; }};
        Dir::State {{ Lists "{work}/lists"; Status "/dev/null"; }};
        Dir::Cache "{work}";
        "#,
        work = work.display()
    );
    let processor = architecture.map(|name| {
        format!("#clear APT::Architectures;\nAPT {{ Architecture \"{name}\"; Architectures {{ \"{name}\"; }}; }};\n")
    });
    fs::write(work.join("apt.conf"), settings + &processor.unwrap_or_default())?;
    for arguments in [&["update", "--error-on=any"][..], &["download", "etcd-server", "etcd-client"]] {
        output(Command::new("apt-get").current_dir(work).args(["-q", "-c", "apt.conf"]).args(arguments))?;
    }
    for file in fs::read_dir(work)? {
        let file = file?.path();
        if file.extension() == Some("deb".as_ref()) {
            output(Command::new("dpkg-deb").arg("--extract").arg(file).arg(work.join("root")))?;
        }
    }
    let programs = work.join("root/usr/bin");
    fs::copy(work.join("root/usr/share/doc/etcd-client/copyright"), programs.join("copyright"))?;
    if architecture.is_some() {
        return Ok(programs);
    }
    let version = output(Command::new(programs.join("etcd")).env_clear().arg("--version"))?;
    ensure!(version.starts_with("etcd Version: 3.5."), "the package has another version: {version}");
    output(Command::new(programs.join("etcdctl")).env_clear().arg("version"))?;
    Ok(programs)
}

/// Among lines of release, component and address, the first address that serves a release of Debian itself.
fn mirror(sources: &str) -> Option<&str> {
    const RELEASES: [&str; 8] = ["bookworm", "trixie", "forky", "sid", "oldstable", "stable", "testing", "unstable"];
    sources.lines().find_map(|line| {
        let (release, address) = line.split_once(" main ")?;
        (RELEASES.contains(&release) && address.contains("debian")).then_some(address)
    })
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", tail(&String::from_utf8_lossy(&output.stderr)));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `etcd` or `etcdctl`, [`leashed`], and without the settings and proxies that the environment may have for it.
pub fn command(program: &str) -> Result<Command> {
    let mut command = leashed(install()?.join(program));
    command.env_clear().envs(std::env::var_os("PATH").map(|path| (OsStr::new("PATH"), path))).stdin(Stdio::null());
    Ok(command)
}

/// One node of etcd on loopback, without TLS. Dropping it kills the process.
pub struct Etcd {
    address: SocketAddr,
    process: Child,
}

impl Etcd {
    /// Starts etcd with further `flags`, and waits until it is healthy. It keeps `etcd.data` and `etcd.log` in `dir`.
    /// See [`leashed`] about the thread that may call this.
    pub fn start(dir: &Path, flags: &[&str]) -> Result<Etcd> {
        let (address, log) = (free_tcp_address()?, dir.join("etcd.log"));
        let (client, peer) = (format!("http://{address}"), format!("http://{}", free_tcp_address()?));
        let mut command = command("etcd")?;
        command.arg("--data-dir").arg(dir.join("etcd.data"));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("default={peer}")]).args(flags).stdout(Stdio::null());
        command.stderr(File::create(&log).with_context(|| format!("cannot write {}", log.display()))?);
        let mut etcd = Etcd { address, process: command.spawn().context("cannot start etcd")? };
        let begin = Instant::now();
        while !etcd.is_healthy().unwrap_or(false) {
            if etcd.process.try_wait()?.is_some() || begin.elapsed() > START_WITHIN {
                bail!("etcd does not start; the end of its log:\n{}", tail(&fs::read_to_string(log)?));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(etcd)
    }

    fn is_healthy(&self) -> std::io::Result<bool> {
        let (mut stream, mut reply) = (TcpStream::connect(self.address)?, String::new());
        stream.set_read_timeout(Some(START_WITHIN))?;
        stream.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut reply)?;
        Ok(reply.contains(r#""health":"true""#))
    }

    /// Where it serves gRPC and JSON.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // Both fail only if the process is gone.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn other_repositories_are_no_mirror() {
        let others = "bookworm-security main http://a/debian-security/\nstable main http://b/editor/\n";
        assert_eq!(mirror(others), None);
        assert_eq!(mirror(&format!("{others}bookworm main http://c/debian/\n")), Some("http://c/debian/"));
    }

    #[test]
    fn a_folder_is_made_once_and_a_failure_leaves_none() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, calls) = (dir.path().join("cache/tool-1.0"), AtomicU32::new(0));
        assert_eq!(once(&folder, |_| bail!("no network")).unwrap_err().to_string(), "no network");
        assert!(!folder.exists());
        let make = |work: &Path| {
            calls.fetch_add(1, Ordering::Relaxed);
            fs::create_dir(work.join("bin"))?;
            std::thread::sleep(Duration::from_millis(50));
            fs::write(work.join("bin/tool"), "")?;
            Ok(work.join("bin"))
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| assert!(once(&folder, make).unwrap().join("tool").exists()));
            }
        });
        assert_eq!(calls.into_inner(), 1);
    }
}
