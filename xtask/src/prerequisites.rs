//! What a machine needs besides Rust, and how it gets it.
//!
//! RocksDB is C++20 (a compiler and its library), its bindings are made with libclang, and build scripts ask pkg-config. On Debian
//! and its relatives `apt-get` installs what is missing when this user may; otherwise one line to type is printed.

pub(crate) mod monitoring;

use std::io::{IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::report::Task;
use crate::{rocksdb, workspace};

/// Something that a build or a test needs.
struct Prerequisite {
    name: &'static str,
    /// The Debian package that brings it.
    package: &'static str,
    /// Without it only some tests fail.
    optional: bool,
    present: fn() -> bool,
}

const PREREQUISITES: &[Prerequisite] = &[
    Prerequisite { name: "a C++20 compiler", package: "build-essential", optional: false, present: has_compiler },
    Prerequisite { name: "libclang and its headers", package: "libclang-dev", optional: false, present: has_libclang },
    Prerequisite { name: "pkg-config", package: "pkg-config", optional: false, present: has_pkg_config },
    Prerequisite { name: "strace", package: "strace", optional: true, present: has_strace },
];

/// Checks what is needed and installs what is missing.
///
/// # Errors
///
/// When something is missing that cannot be installed from here; the message holds the line to type.
pub(crate) fn ensure() -> Result<()> {
    if let Some(what) = lacks(&std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default()) {
        bail!(
            "this processor has no {what}, and the programs would end with an illegal instruction; if this is a virtual machine, give it the host's type of processor"
        );
    }
    let missing = missing();
    if missing.is_empty() {
        return Ok(());
    }
    let packages: Vec<&str> = missing.iter().map(|prerequisite| prerequisite.package).collect();
    let (optional, required): (Vec<&Prerequisite>, Vec<&Prerequisite>) =
        missing.into_iter().partition(|prerequisite| prerequisite.optional);
    for prerequisite in required.iter().chain(&optional) {
        let weight = if prerequisite.optional { "missing, for some tests only" } else { "missing" };
        eprintln!("{weight}: {}", prerequisite.name);
    }
    if workspace::on_path("apt-get") {
        if let Some(rights) = Rights::of_this_user().or_else(|| Rights::asked_for(!required.is_empty())) {
            match (rights.install(&packages), required.is_empty()) {
                (Err(error), true) => eprintln!("warning: {error:#}; the tests that need it will fail"),
                (outcome, _) => outcome?,
            }
        } else if required.is_empty() {
            eprintln!("note: for all tests: {}", debian_line(&packages));
        } else {
            bail!("this user may not install packages. Type this and try again:\n\n  {}\n", debian_line(&packages));
        }
    } else if !required.is_empty() {
        let names: Vec<&str> = required.iter().map(|prerequisite| prerequisite.name).collect();
        bail!("please install {} and try again. {}", names.join(", "), other_systems());
    }
    let still: Vec<&str> =
        PREREQUISITES.iter().filter(|one| !one.optional && !(one.present)()).map(|one| one.name).collect();
    if !still.is_empty() {
        bail!("still missing after the installation: {}", still.join(", "));
    }
    Ok(())
}

/// Installs Debian's `package` when one of its `programs` is missing.
///
/// `others` is added to messages, and says what to do on other systems.
///
/// # Errors
///
/// When it cannot be installed from here; the message holds the line to type.
pub(crate) fn ensure_programs(programs: &[&str], package: &str, others: &str) -> Result<()> {
    if programs.iter().all(|program| workspace::on_path(program)) {
        return Ok(());
    }
    let names = programs.join("` and `");
    if !workspace::on_path("apt-get") {
        bail!("please install what brings `{names}`, so that it is on the PATH, and try again{others}");
    }
    let Some(rights) = Rights::of_this_user() else {
        bail!("`{names}` is missing{others}. Type this and try again:\n\n  {}\n", debian_line(&[package]));
    };
    rights.install(&[package]).with_context(|| format!("`{names}` is missing{others}"))
}

/// The instructions that `.cargo/config.toml` asks for and the processor lacks, if any. Known from Linux only.
fn lacks(cpuinfo: &str) -> Option<&'static str> {
    // The line is called `flags` on x86-64, and `Features` on ARM.
    let needs = [("flags", "sse4_2", "SSE4.2"), ("flags", "pclmulqdq", "PCLMULQDQ"), ("Features", "crc32", "CRC32")];
    needs.into_iter().find_map(|(heading, name, what)| {
        let line = cpuinfo.lines().find(|line| line.starts_with(heading))?;
        line.split_whitespace().all(|flag| flag != name).then_some(what)
    })
}

fn missing() -> Vec<&'static Prerequisite> {
    PREREQUISITES.iter().filter(|prerequisite| !(prerequisite.present)()).collect()
}

/// The command that installs Debian's `packages`, as this user has to type it.
pub(crate) fn debian_line(packages: &[&str]) -> String {
    let packages = packages.join(" ");
    as_root(&format!("sh -c 'apt-get update && apt-get install -y --no-install-recommends {packages}'"))
}

fn other_systems() -> String {
    format!(
        "Fedora: `{}`; Arch: `{}`; Alpine: `{}`; macOS: `xcode-select --install`.",
        as_root("dnf install gcc-c++ clang-devel pkgconf"),
        as_root("pacman -S --needed base-devel clang"),
        as_root("apk add g++ clang-dev pkgconf linux-headers"),
    )
}

/// The line as this user has to type it, so that root carries it out.
pub(crate) fn as_root(line: &str) -> String {
    if is_root() { line.to_owned() } else { format!("sudo {line}") }
}

/// Longest wait for another apt-get that holds the lock.
const LOCKED: Duration = Duration::from_mins(5);

/// How this user may install packages.
enum Rights {
    Root,
    Sudo,
}

impl Rights {
    fn of_this_user() -> Option<Rights> {
        if is_root() {
            return Some(Rights::Root);
        }
        let quiet = |command: &mut Command| {
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()
                .is_ok_and(|status| status.success())
        };
        quiet(Command::new("sudo").args(["-n", "true"])).then_some(Rights::Sudo)
    }

    /// Asks for the password of sudo, once, if packages are missing that a build needs, and there is a terminal.
    fn asked_for(is_needed: bool) -> Option<Rights> {
        let can_ask = is_needed && std::io::stdin().is_terminal() && workspace::on_path("sudo");
        if can_ask {
            eprintln!("sudo is needed to install that");
        }
        (can_ask && Command::new("sudo").arg("-v").status().is_ok_and(|status| status.success()))
            .then_some(Rights::Sudo)
    }

    fn install(&self, packages: &[&str]) -> Result<()> {
        let task = Task::spinner(format!("installing {} with apt-get (a minute or two)", packages.join(" ")));
        // Its error is not final: one of many sources may be broken, and the package lists that are here may be enough.
        let updated = self.apt_get(&["-o", "APT::Update::Error-Mode=any", "update"]);
        let installed = self.apt_get(&[&["install", "-y", "--no-install-recommends"], packages].concat());
        installed.map_err(|error| updated.err().map_or(error, |update| update.context("installing failed as well")))?;
        task.finish("installed");
        Ok(())
    }

    /// Runs apt-get, and waits while another one holds the lock: a new machine installs packages in its first minutes.
    fn apt_get(&self, arguments: &[&str]) -> Result<()> {
        let begin = Instant::now();
        loop {
            let mut command = self.env();
            // sudo does not pass on the environment.
            let proxies = ["http_proxy", "https_proxy", "no_proxy"];
            command.args(proxies.iter().filter_map(|name| Some(format!("{name}={}", std::env::var(name).ok()?))));
            command.args(["LC_ALL=C", "DEBIAN_FRONTEND=noninteractive", "apt-get"]).args(arguments);
            match workspace::read(&mut command) {
                Err(error) if begin.elapsed() < LOCKED && error.to_string().contains("Could not get lock") => {
                    std::thread::sleep(Duration::from_secs(2));
                }
                outcome => return outcome.map(drop).context("apt-get could not install what is missing"),
            }
        }
    }

    /// `env` with these rights. The caller adds variables and the program.
    fn env(&self) -> Command {
        let mut command = match self {
            Rights::Root => Command::new("env"),
            Rights::Sudo => {
                let mut command = Command::new("sudo");
                command.args(["-n", "env"]);
                command
            }
        };
        command.stdin(Stdio::null());
        command
    }
}

#[cfg(unix)]
fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[cfg(not(unix))]
fn is_root() -> bool {
    false
}

/// Tries the compiler on a program that needs C++20 and its library.
///
/// If RocksDB is compiled already, it is enough that there is a compiler: the linker still needs its library.
fn has_compiler() -> bool {
    if rocksdb::is_built() && workspace::read(workspace::cxx().arg("--version")).is_ok() {
        return true;
    }
    let child = workspace::cxx()
        .args(["-std=c++20", "-fsyntax-only", "-x", "c++", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let Ok(mut child) = child else { return false };
    let written =
        child.stdin.take().map(|mut input| input.write_all(b"#include <concepts>\nint main() { return 0; }\n"));
    let succeeded = child.wait().is_ok_and(|status| status.success());
    succeeded && matches!(written, Some(Ok(())))
}

/// No build script asks it on a Mac.
fn has_pkg_config() -> bool {
    cfg!(target_os = "macos")
        || std::env::var_os("PKG_CONFIG").is_some()
        || workspace::on_path("pkg-config")
        || workspace::on_path("pkgconf")
}

/// A Mac has no strace to install.
fn has_strace() -> bool {
    cfg!(target_os = "macos") || workspace::on_path("strace")
}

/// Looks where bindgen looks: `LIBCLANG_PATH`, what `llvm-config` says, the usual folders, the linker's cache.
fn has_libclang() -> bool {
    if let Some(path) = std::env::var_os("LIBCLANG_PATH").map(PathBuf::from) {
        return path.is_file() || holds_libclang(&path);
    }
    if cfg!(target_os = "macos") {
        // Apple's developer tools bring it.
        return workspace::read(Command::new("xcode-select").arg("--print-path")).is_ok();
    }
    let mut folders: Vec<PathBuf> = Vec::new();
    if let Ok(prefix) = workspace::read(Command::new("llvm-config").arg("--libdir")) {
        folders.push(PathBuf::from(prefix.trim()));
    }
    for base in ["/usr/lib", "/usr/lib64", "/usr/local/lib", "/usr/local/llvm/lib"] {
        folders.push(PathBuf::from(base));
        folders.extend(subfolders(Path::new(base)));
    }
    // /usr/lib/llvm-14/lib
    folders.extend(subfolders(Path::new("/usr/lib")).into_iter().map(|folder| folder.join("lib")));
    // These folders of Debian hold a link to the library even if its headers are missing. Where the link points, both
    // are looked for.
    let is_link = |folder: &&PathBuf| folder.to_string_lossy().ends_with("-linux-gnu");
    folders.iter().filter(|folder| !is_link(folder)).any(|folder| holds_libclang(folder))
}

fn subfolders(base: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(base).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// Whether a folder holds the library, and in Debian's layout also the compiler's own headers (`stddef.h`), which come
/// in another package.
fn holds_libclang(folder: &Path) -> bool {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let library = entries.map(|entry| entry.file_name()).any(|name| {
        let name = name.to_string_lossy();
        let shared = name.contains(".so");
        shared && (name.starts_with("libclang.") || name.starts_with("libclang-") && !name.starts_with("libclang-cpp"))
    });
    let versions = folder.join("clang");
    let debian =
        folder.parent().and_then(Path::file_name).is_some_and(|name| name.to_string_lossy().starts_with("llvm-"));
    let headers = subfolders(&versions).iter().any(|version| version.join("include").join("stddef.h").is_file());
    library && (headers || !debian)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_processor_that_lacks_instructions_is_noticed() {
        assert_eq!(lacks("processor : 0\nflags\t\t: fpu sse4_1 sse4_2 aes pclmulqdq avx\n"), None);
        assert_eq!(lacks("flags : sse4_2 aes"), Some("PCLMULQDQ"));
        assert_eq!(lacks("flags : aes pclmulqdq"), Some("SSE4.2"));
        assert_eq!(lacks("Features : fp asimd aes pmull crc32"), None);
        assert_eq!(lacks("Features : fp asimd evtstrm"), Some("CRC32"));
        assert_eq!(lacks("isa : rv64imafdc"), None, "another kind of processor");
    }

    #[test]
    fn the_line_to_type_updates_first_and_names_each_package() {
        let line = debian_line(&["build-essential", "libclang-dev"]);
        assert!(line.contains("apt-get update && apt-get install -y"), "{line}");
        assert!(line.ends_with("build-essential libclang-dev'"), "{line}");
        for text in [line, other_systems()] {
            assert_eq!(text.contains("sudo"), !is_root(), "root needs no sudo, and may have none: {text}");
        }
    }

    #[test]
    fn libclang_without_its_headers_does_not_count_in_the_debian_layout() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let lib = dir.path().join("llvm-14").join("lib");
        fs::create_dir_all(&lib).expect("created");
        assert!(!holds_libclang(&lib));
        fs::write(lib.join("libclang-cpp.so.14"), "").expect("written");
        assert!(!holds_libclang(&lib), "the C++ interface is another library");
        fs::write(lib.join("libclang-14.so.1"), "").expect("written");
        assert!(!holds_libclang(&lib));
        let headers = lib.join("clang").join("14.0.6").join("include");
        fs::create_dir_all(&headers).expect("created");
        fs::write(headers.join("stddef.h"), "").expect("written");
        assert!(holds_libclang(&lib));
    }
}
