//! RocksDB, compiled once per machine, version and flags instead of once per profile and clone.
//!
//! Cargo's own build of RocksDB takes a quarter of an hour on two cores, and cargo repeats it for every profile and every
//! clone. So one static library is kept in a cache outside of `target/`, and `.cargo/rocksdb.toml` (included by
//! `.cargo/config.toml`, never committed) tells the build script of `librocksdb-sys` where it is. Every cargo call in this clone
//! then uses it, through xtask or not. Without that file a plain `cargo build` compiles RocksDB itself; nothing else changes.

pub(crate) mod recorder;
mod units;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};

use self::units::Sources;
use crate::cross::Cross;
use crate::report::{Task, say};
use crate::workspace;

/// The crate whose build script compiles RocksDB.
pub(crate) const CRATE: &str = "librocksdb-sys";
/// How each `.cargo/rocksdb.toml` begins.
pub(crate) const SIGNATURE: &str = "# Written by `cargo xtask setup`";
/// The result that is worth keeping.
const LIBRARY: &str = "librocksdb.a";
/// Object files of a whole build, for the progress bar only: about right for any recent version.
const TYPICAL_OBJECTS: u64 = 344;
/// Most levels of folders below the target directory that are searched for the build script's output.
const DEEPEST: usize = 6;
/// Gigabytes of memory that the compiler may need for one of the large [`units`].
const UNIT_GIGABYTES: usize = 2;
/// Part of the key: raise it when a library that was built the former way must no longer be used.
const RECIPE: &str = "1";

/// Makes sure that cargo in this clone finds a compiled RocksDB, compiling it when this machine has none yet.
///
/// A cache that cannot be written is no error: the builds then compile RocksDB themselves, and a warning says so.
pub(crate) fn setup() -> Result<()> {
    let Some(dir) = compiled(None)? else { return disable() };
    if write_if_changed(&config_path(), &config(&dir)?)? {
        eprintln!("RocksDB: this clone uses {}", dir.join(LIBRARY).display());
    }
    Ok(())
}

/// The folder with the library for this machine, or for a `cross` build. Compiles the library if it is missing.
///
/// Returns `None` after a warning if there is no cache that can be written.
pub(crate) fn compiled(cross: Option<&Cross>) -> Result<Option<PathBuf>> {
    let Some(entry) = Entry::find(cross)? else {
        eprintln!(
            "warning: neither XDG_CACHE_HOME nor HOME is set: no place to keep a compiled RocksDB, each profile compiles its own"
        );
        return Ok(None);
    };
    if !entry.library().is_file() {
        if let Err(error) = fs::create_dir_all(&entry.dir).and_then(|()| File::create(entry.dir.join("lock"))) {
            eprintln!(
                "warning: cannot write {}: {error}; going on without a cache, each profile compiles RocksDB",
                entry.dir.display()
            );
            return Ok(None);
        }
        entry.build()?;
    }
    Ok(Some(entry.dir))
}

/// Makes cargo in this clone compile RocksDB itself again.
pub(crate) fn disable() -> Result<()> {
    let path = config_path();
    match fs::remove_file(&path) {
        Ok(()) => eprintln!("removed {}: cargo compiles RocksDB in target/ from now on", workspace::shorten(&path)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("cannot remove {}", path.display())),
    }
    Ok(())
}

/// Is the library there for this machine? (Then no C++ compiler has to be tried out.)
pub(crate) fn is_built() -> bool {
    matches!(Entry::find(None), Ok(Some(entry)) if entry.library().is_file())
}

fn config_path() -> PathBuf {
    workspace::root().join(".cargo").join("rocksdb.toml")
}

/// One compiled library in the cache.
struct Entry {
    dir: PathBuf,
    version: String,
    /// The platform that the library is for.
    triple: String,
    /// The C++ compiler, as in the variable `CXX`.
    compiler: String,
    /// The program that puts object files into a library.
    archiver: String,
}

impl Entry {
    /// The entry that fits this workspace, and this machine or a `cross` build; `None` when there is no cache directory at all.
    fn find(cross: Option<&Cross>) -> Result<Option<Entry>> {
        let Some(cache) = xtask_cluster::cache_dir() else { return Ok(None) };
        let root = workspace::root();
        let read = |name: &str| {
            let path = root.join(name);
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        let version = locked_version(&read("Cargo.lock")?)?;
        let (triple, compiler, archiver) = match cross {
            Some(cross) => (cross.triple.to_owned(), cross.tool("g++"), cross.tool("ar")),
            None => (
                workspace::rustc_says("host")?,
                std::env::var("CXX").unwrap_or_default(),
                std::env::var("AR").unwrap_or_else(|_| "ar".to_owned()),
            ),
        };
        let ingredients = [
            RECIPE.to_owned(),
            processor_flags(&read(".cargo/config.toml")?, &triple),
            dependency_line(&read("Cargo.toml")?),
            compiler_version(&compiler),
            std::env::var("CXXFLAGS").unwrap_or_default(),
        ];
        let hash = short_hash(&ingredients);
        let dir = cache.join("rocksdb").join(format!("{version}-{triple}-{hash}"));
        Ok(Some(Entry { dir, version, triple, compiler, archiver }))
    }

    fn library(&self) -> PathBuf {
        self.dir.join(LIBRARY)
    }

    /// Compiles the library, unless another setup on this machine does it right now: then waits for that one.
    fn build(&self) -> Result<()> {
        let lock = workspace::lock(&self.dir, "RocksDB: waiting for another setup on this machine that compiles it")?;
        if self.library().is_file() {
            return Ok(());
        }
        let target = self.dir.join("build");
        let built = self.compile(&target)?;
        // Renaming makes it appear whole or not at all: an entry that exists is complete.
        let temporary = self.dir.join(format!("{LIBRARY}.tmp"));
        fs::copy(&built, &temporary).with_context(|| format!("cannot copy to {}", temporary.display()))?;
        File::open(&temporary)?.sync_all()?;
        fs::rename(&temporary, self.library())?;
        if let Err(error) = fs::remove_dir_all(&target) {
            eprintln!("warning: cannot remove {}: {error}", target.display());
        }
        drop(lock);
        Ok(())
    }

    /// Compiles the library below `target`, and returns its path.
    fn compile(&self, target: &Path) -> Result<PathBuf> {
        let label = format!("RocksDB {} for {}: compiling, once on this machine", self.version, self.triple);
        let mut task = Task::bar(label, TYPICAL_OBJECTS);
        let log_path = self.dir.join("build.log");
        let log = File::create(&log_path).with_context(|| format!("cannot create {}", log_path.display()))?;
        let built = match self.sources(target, &log) {
            Ok(sources) => compile_in_units(&sources, &self.archiver, target, &log, &mut task),
            Err(error) => {
                say(&format!("RocksDB: {error:#}; falling back to the plain build, which is slower"));
                self.compile_plainly(target, &log, &mut task)
            }
        };
        let built = built.map_err(|error| {
            let log = fs::read_to_string(&log_path).unwrap_or_default();
            let path = log_path.display();
            anyhow::anyhow!("RocksDB did not compile: {error:#}; the whole output is in {path}\n{}", tail(&log, 30))
        })?;
        task.finish("compiled");
        Ok(built)
    }

    /// Asks the build script for its sources and flags. Fails if they cannot be compiled in units on this machine.
    fn sources(&self, target: &Path, log: &File) -> Result<Sources> {
        let has_memory = free_gigabytes().is_none_or(|free| free >= UNIT_GIGABYTES);
        ensure!(has_memory, "large units need {UNIT_GIGABYTES} GiB of free memory");
        let mut cargo = self.build_script(target, log)?;
        let records = target.join("records");
        recorder::attach(&mut cargo, &self.triple, &self.compiler, &records)?;
        let status = cargo.status().context("cannot start cargo")?;
        ensure!(status.success(), "cannot learn the flags of the build script ({status})");
        Sources::new(&self.compiler, recorder::calls(&records)?)
    }

    /// Lets the build script compile each source by itself.
    fn compile_plainly(&self, target: &Path, log: &File, task: &mut Task) -> Result<PathBuf> {
        let mut child = self.build_script(target, log)?.spawn().context("cannot start cargo")?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            task.progress(count_objects(target), TYPICAL_OBJECTS);
            std::thread::sleep(Duration::from_millis(500));
        };
        ensure!(status.success(), "cargo failed ({status})");
        newest_library(target).with_context(|| format!("no {LIBRARY} below {}", target.display()))
    }

    /// Empties `target`, and returns the call of cargo that runs the crate's build script there.
    fn build_script(&self, target: &Path, log: &File) -> Result<Command> {
        // An earlier run may have left empty objects, or real ones that the bar would count twice.
        let _ = fs::remove_dir_all(target);
        let mut command = workspace::cargo();
        command
            .args(["build", "--release", "-p", CRATE, "--jobs", &jobs(1).to_string(), "--target", &self.triple])
            .arg("--target-dir")
            .arg(target)
            // The user's configuration may set another build directory for all builds.
            .env("CARGO_BUILD_BUILD_DIR", target)
            // An earlier rocksdb.toml must not make this build take its own result from the cache.
            .env("ROCKSDB_COMPILE", "1")
            // Debug information would make the library ten times larger and every link slower.
            .env("CARGO_PROFILE_RELEASE_DEBUG", "false")
            // These would replace the flags of .cargo/config.toml, which are part of the key.
            .env_remove("RUSTFLAGS")
            .env_remove("CARGO_ENCODED_RUSTFLAGS")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log.try_clone()?);
        Ok(command)
    }
}

/// Compiles the library below `target` in a few large units, and returns its path.
fn compile_in_units(sources: &Sources, archiver: &str, target: &Path, log: &File, task: &mut Task) -> Result<PathBuf> {
    let objects = sources.compile(&target.join("units"), jobs(UNIT_GIGABYTES), log, task)?;
    let library = target.join(LIBRARY);
    workspace::read(Command::new(archiver).arg("crs").arg(&library).args(objects))?;
    Ok(library)
}

/// Number of compilers that run at a time: one for each processor, but no more than fit into the memory if each needs
/// `gigabytes`, and no more than `CARGO_BUILD_JOBS`.
fn jobs(gigabytes: usize) -> usize {
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let wanted = std::env::var("CARGO_BUILD_JOBS").ok().and_then(|jobs| jobs.parse::<usize>().ok());
    let fitting = free_gigabytes().map(|free| free / gigabytes);
    [fitting, wanted].into_iter().flatten().fold(processors, usize::min).max(1)
}

/// The memory that compilers may use, if the system tells.
fn free_gigabytes() -> Option<usize> {
    // A container may have less than the machine.
    let limit = fs::read_to_string("/sys/fs/cgroup/memory.max").ok();
    let limit = limit.and_then(|bytes| bytes.trim().parse::<usize>().ok()).map(|bytes| bytes >> 30);
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let available = memory.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
    let available = available.and_then(|kib| kib.parse::<usize>().ok()).map(|kib| kib >> 20);
    // A Mac tells only how much memory it has. Half of it is left to other programs.
    let of_mac = || {
        let bytes = workspace::read(Command::new("sysctl").args(["-n", "hw.memsize"])).ok()?;
        Some((bytes.trim().parse::<usize>().ok()? / 2) >> 30)
    };
    [available.or_else(of_mac), limit].into_iter().flatten().min()
}

/// The version of `librocksdb-sys` in a `Cargo.lock`.
pub(crate) fn locked_version(lock: &str) -> Result<String> {
    let mut lines = lock.lines();
    lines
        .by_ref()
        .find(|line| *line == format!("name = \"{CRATE}\""))
        .and_then(|_| lines.next())
        .and_then(|line| line.strip_prefix("version = \"")?.strip_suffix('"'))
        .map(str::to_owned)
        .with_context(|| format!("Cargo.lock does not name a version of {CRATE}"))
}

/// The lines of `.cargo/config.toml` with flags for `triple` or its processor: the build script passes them on to the C++
/// compiler. A change for one platform leaves the libraries of the others valid.
fn processor_flags(config: &str, triple: &str) -> String {
    let processor = triple.split('-').next().unwrap_or(triple);
    let variable = format!("CXXFLAGS_{}", triple.replace('-', "_"));
    let mut flags = String::new();
    let mut table = "";
    let mut inside = false;
    for line in config.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        if line.starts_with('[') {
            table = line;
        }
        inside |= line.starts_with("rustflags") && (table == "[build]" || table.contains(processor));
        if inside || line.starts_with(&variable) {
            flags.push_str(line);
        }
        inside &= !line.ends_with(']');
    }
    flags
}

/// The workspace's line about `rocksdb`: its features decide what is compiled in.
fn dependency_line(manifest: &str) -> String {
    manifest.lines().find(|line| line.starts_with("rocksdb ")).unwrap_or_default().trim().to_owned()
}

/// The name and version of a C++ compiler; empty when it is missing.
fn compiler_version(compiler: &str) -> String {
    let version = workspace::read(workspace::compiler(compiler).arg("--version")).unwrap_or_default();
    version.lines().next().unwrap_or_default().to_owned()
}

/// FNV-1a over the ingredients: names a folder, defends against nothing.
fn short_hash(ingredients: &[String]) -> String {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in ingredients.iter().flat_map(|text| text.bytes().chain([0])) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    format!("{:012x}", hash >> 16)
}

/// The output folders of the crate's build script below a target directory. Cargo has moved them before: `release/build/CRATE-HASH/out` became `release/build/CRATE/HASH/out`, and a folder for the
/// platform may come first.
fn out_dirs(target: &Path) -> Vec<PathBuf> {
    let (mut found, mut unseen) = (Vec::new(), vec![(target.to_owned(), false, 0)]);
    while let Some((dir, is_ours, depth)) = unseen.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let (name, is_dir) = (entry.file_name(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
            if is_dir && is_ours && name == "out" {
                found.push(entry.path());
            } else if is_dir && depth < DEEPEST {
                let is_ours = is_ours || name.to_string_lossy().starts_with(CRATE);
                unseen.push((entry.path(), is_ours, depth + 1));
            }
        }
    }
    found
}

fn count_objects(target: &Path) -> u64 {
    let files = out_dirs(target).into_iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    files.filter(|file| file.path().extension().is_some_and(|extension| extension == "o")).count() as u64
}

fn newest_library(target: &Path) -> Option<PathBuf> {
    let changed =
        |path: &PathBuf| fs::metadata(path).and_then(|meta| meta.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
    out_dirs(target).into_iter().map(|dir| dir.join(LIBRARY)).filter(|path| path.is_file()).max_by_key(changed)
}

/// What `.cargo/rocksdb.toml` says.
pub(crate) fn config(dir: &Path) -> Result<String> {
    let dir = dir.to_str().with_context(|| format!("the cache path is not UTF-8: {}", dir.display()))?;
    // A JSON string is a TOML basic string.
    let dir = serde_json::to_string(dir)?;
    Ok(format!(
        "{SIGNATURE}, for this machine. Without this file, cargo compiles RocksDB.\n[env]\nROCKSDB_LIB_DIR = {dir}\nROCKSDB_STATIC = \"1\"\n"
    ))
}

/// Writes a file, and returns whether that was needed. One that has this content already is left alone: a new
/// modification time could make others rebuild.
pub(crate) fn write_if_changed(path: &Path, content: &str) -> Result<bool> {
    if fs::read_to_string(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    // A link stays a link, and the file keeps its permissions: the configuration of a project may have secrets.
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    fs::write(&temporary, content).with_context(|| format!("cannot write {}", temporary.display()))?;
    if let Ok(old) = fs::metadata(path) {
        fs::set_permissions(&temporary, old.permissions())?;
    }
    fs::rename(&temporary, path).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(true)
}

/// The last `count` lines.
fn tail(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_rewritten_keeps_its_link_and_its_permissions() {
        use std::os::unix::fs::{PermissionsExt as _, symlink};
        let dir = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| dir.path().join(name));
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        symlink(&file, &link).unwrap();
        assert!(write_if_changed(&link, "new").unwrap());
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn the_key_has_only_the_flags_of_its_own_processor() {
        let config = fs::read_to_string(workspace::root().join(".cargo/config.toml")).unwrap();
        let of_x86 = processor_flags(&config, "x86_64-unknown-linux-gnu");
        assert_eq!(of_x86, r#"rustflags = ["-Ctarget-feature=+sse4.2,+pclmulqdq"]"#);
        let of_arm = processor_flags(&config, crate::cross::LINUX_ARM64);
        assert!(of_arm.contains("=+crc") && of_arm.contains("-march=") && !of_arm.contains("sse"), "{of_arm}");
        let of_macos = processor_flags(&config, crate::cross::MACOS_ARM64);
        assert!(of_macos.contains("-DHAVE_FULLFSYNC") && !of_arm.contains("FULLFSYNC"), "{of_macos}");
    }

    #[test]
    fn the_library_is_found_wherever_cargo_puts_it() {
        for place in [
            "release/build/librocksdb-sys-01ab",
            "release/build/librocksdb-sys/01ab",
            "some-linux/release/build/librocksdb-sys/01ab",
        ] {
            let target = tempfile::tempdir().unwrap();
            let (out, other) =
                (target.path().join(place).join("out"), target.path().join("release/build/zstd-sys-2/out"));
            [&out, &other].into_iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
            [out.join("db.o"), other.join("zstd.o")].iter().for_each(|path| fs::write(path, b"").unwrap());
            assert_eq!((newest_library(target.path()), count_objects(target.path())), (None, 1));
            fs::write(out.join(LIBRARY), b"").unwrap();
            assert_eq!(newest_library(target.path()), Some(out.join(LIBRARY)));
        }
    }
}
