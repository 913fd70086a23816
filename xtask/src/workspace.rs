//! Where things are, and how to call cargo.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::report::Task;

/// The root of the workspace. `cargo xtask` may be called from any folder below it.
pub(crate) fn root() -> PathBuf {
    // The folder may have been renamed since this program was compiled, or share its target directory with another clone.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").filter(|dir| Path::new(dir).ends_with("xtask"));
    let manifest = manifest.map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    manifest.parent().unwrap_or(&manifest).to_path_buf()
}

/// The target directory that cargo uses for this workspace.
pub(crate) fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        // Cargo takes a relative value from the current directory, and that is the root for every cargo that we start.
        Some(dir) if !dir.is_empty() => root().join(dir),
        // The user's configuration may name another directory, or a platform, which has a folder of its own there. So
        // it is taken from the path of this program, which cargo puts into the folder `xtask` below it.
        _ => {
            let program = std::env::current_exe().unwrap_or_default();
            let profile = program.parent().filter(|profile| profile.ends_with("xtask"));
            profile.and_then(Path::parent).map_or_else(|| root().join("target"), Path::to_path_buf)
        }
    }
}

/// Locks a folder, which is created if need be. Shows `waiting` while another process has it.
///
/// The lock belongs to the open file: whatever ends its owner releases it, so it can never be stale.
pub(crate) fn lock(dir: &Path, waiting: &str) -> Result<File> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let path = dir.join("lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let task = Task::spinner(waiting);
            file.lock().with_context(|| format!("cannot lock {}", path.display()))?;
            task.finish("it is done");
        }
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("cannot lock {}", path.display()));
        }
    }
    Ok(file)
}

/// The C++ compiler, which may be named with its first arguments, as `ccache g++` is.
pub(crate) fn cxx() -> Command {
    compiler(&std::env::var("CXX").unwrap_or_default())
}

/// The C++ compiler that is `named` as in the variable `CXX`; the system's if the name is empty.
pub(crate) fn compiler(named: &str) -> Command {
    if Path::new(named).is_file() {
        return Command::new(named);
    }
    let mut words = named.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or("c++"));
    command.args(words);
    command
}

/// `cargo`, [in the root](in_root) of the workspace.
pub(crate) fn cargo() -> Command {
    in_root(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// A program in the root of the workspace, without what `cargo run` adds to the environment of this program: a build script that
/// looks at such a variable would run again whenever cargo is called through xtask and again when it is called directly.
pub(crate) fn in_root(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    for (name, _) in std::env::vars_os() {
        let Some(name) = name.to_str() else { continue };
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "CARGO_BIN_NAME" {
            command.env_remove(name);
        }
    }
    command
}

/// The compiler that cargo uses.
pub(crate) fn rustc() -> Command {
    Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
}

/// One line of `rustc -vV`, such as that about the `host`.
pub(crate) fn rustc_says(about: &str) -> Result<String> {
    let version = read(rustc().arg("-vV"))?;
    let found = version.lines().find_map(|line| line.strip_prefix(about)?.strip_prefix(": "));
    found.map(str::to_owned).with_context(|| format!("`rustc -vV` does not name the {about}"))
}

/// Runs a command whose output goes straight to the user; a non-zero exit is an error that shows the command.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let shown = show(command);
    let status = command.status().with_context(|| format!("cannot start `{shown}`"))?;
    if !status.success() {
        bail!("`{shown}` failed ({status})");
    }
    Ok(())
}

/// Runs a command and returns what it prints on standard output; an error carries what it printed on standard error.
pub(crate) fn read(command: &mut Command) -> Result<String> {
    let shown = show(command);
    let output = command.output().with_context(|| format!("cannot start `{shown}`"))?;
    if !output.status.success() {
        bail!("`{shown}` failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a cargo command that compiles, and returns its messages in JSON. Progress and the compiler's errors go straight
/// to the user.
pub(crate) fn messages(command: &mut Command) -> Result<Vec<serde_json::Value>> {
    command.arg("--message-format=json-render-diagnostics");
    let shown = show(command);
    let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot start `{shown}`"))?;
    if !output.status.success() {
        bail!("`{shown}` failed ({})", output.status);
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// The command as one would type it.
pub(crate) fn show(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let mut text = match program.file_name() {
        Some(name) if name == "cargo" => "cargo".to_owned(),
        _ => shorten(program),
    };
    for argument in command.get_args() {
        text.push(' ');
        text.push_str(&quote(&shorten(Path::new(argument))));
    }
    text
}

/// A path as short as it can be typed from the current directory.
pub(crate) fn shorten(path: &Path) -> String {
    let short = std::env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok().map(Path::to_path_buf));
    match short {
        Some(short) if !short.as_os_str().is_empty() => short.display().to_string(),
        _ => path.display().to_string(),
    }
}

/// Quotes an argument for a POSIX shell when it needs it.
pub(crate) fn quote(argument: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,+@%".contains(c);
    if !argument.is_empty() && argument.chars().all(plain) {
        argument.to_owned()
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}

/// Is there a program of this name on the `PATH`, or among the system's?
pub(crate) fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = std::env::split_paths(&path).chain(std::env::split_paths(xtask_cluster::SYSTEM_PROGRAMS));
    dirs.any(|dir| dir.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_root_holds_the_workspace() {
        assert!(root().join("raft-core").join("Cargo.toml").is_file());
    }

    /// Otherwise `cargo xtask cluster --release` and `cargo xtask bench` compile for minutes after each other.
    #[test]
    fn the_load_generator_and_chaos_add_no_feature_to_what_the_node_depends_on() {
        let packages = |selection: &[&str]| {
            let mut tree = cargo();
            tree.args(["tree", "--locked", "--edges=no-dev", "--prefix=none", "--format={p} {f}"]).args(selection);
            let tree = read(&mut tree).expect("the workspace resolves");
            tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect::<BTreeSet<_>>()
        };
        let alone = packages(&["-p", "raft-node"]);
        let together = packages(&["-praft-node", "-praft-benches", "-praft-node-chaos"]);
        assert!(alone.len() > 1, "{alone:?}");
        let changed: Vec<_> = alone.difference(&together).collect();
        assert!(changed.is_empty(), "name the additional features in the workspace's Cargo.toml: {changed:?}");
    }

    #[test]
    fn arguments_are_quoted_when_a_shell_would_split_or_expand_them() {
        assert_eq!(quote("--out=target/x-1.json"), "--out=target/x-1.json");
        assert_eq!(quote("two words"), "'two words'");
        assert_eq!(quote("it's"), r"'it'\''s'");
        assert_eq!(quote(""), "''");
    }

    #[test]
    fn a_compiler_may_come_with_arguments_or_from_a_folder_with_a_space() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("my g++");
        std::fs::write(&path, "").expect("written");
        let words = |named: &str| {
            let command = compiler(named);
            std::iter::once(command.get_program()).chain(command.get_args()).map(ToOwned::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(words(&path.to_string_lossy()), [path.as_os_str()]);
        assert_eq!(words("ccache g++"), ["ccache", "g++"]);
        assert_eq!(words(""), ["c++"]);
    }

    #[test]
    fn a_failing_command_is_an_error_that_names_it() {
        let error = run(Command::new("false").arg("x y")).expect_err("`false` fails");
        assert!(error.to_string().starts_with("`false 'x y'` failed"), "{error}");
    }
}
