//! Other projects that use the library: `cargo xtask new` writes one, and `cargo xtask setup --for` adapts one.
//!
//! Such a project gets the compiled RocksDB as this clone does: from a file `.cargo/rocksdb.toml`, which its own
//! configuration includes. That file names a folder of this machine, so Git ignores it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use toml_edit::{Array, DocumentMut, InlineTable, Item, Table};

use crate::{prerequisites, rocksdb, setup, workspace};

/// The file in `.cargo` that says where the compiled RocksDB is.
const INCLUDED: &str = "rocksdb.toml";
/// The package's name if the folder's name will not do. The README's example is a counter.
const FALLBACK_NAME: &str = "counter";

/// Writes a project that runs the README's example with `cargo run`.
///
/// The project depends on this clone, has the same versions of all libraries, and uses the compiled RocksDB.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The folder of the project; it must be new or empty
    dir: PathBuf,
}

/// Entry point of `cargo xtask new`.
pub(crate) fn new(args: &Args) -> Result<()> {
    let dir = std::path::absolute(&args.dir).context("the folder has no name")?;
    ensure_empty(&dir)?;
    prerequisites::ensure()?;
    let library = if setup::is_cache_refused() { None } else { rocksdb::compiled(None)? };
    // Compiling RocksDB may have taken minutes.
    ensure_empty(&dir)?;
    for (name, text) in files(&dir)? {
        write(&dir.join(name), &text)?;
    }
    if let Some(library) = library {
        Changes::plan(&dir)?.apply(&library)?;
    }
    if let Err(error) = resolve(&dir) {
        eprintln!("warning: {error:#}; the first build will complete Cargo.lock");
    }
    let shown = workspace::quote(&workspace::shorten(&dir));
    println!("The project is ready. Start its three nodes, each in a terminal of its own:\n");
    (1..=3).for_each(|node| println!("  cd {shown} && cargo run {node}"));
    Ok(())
}

/// Entry point of `cargo xtask setup --for`: makes the project in `dir` use the compiled RocksDB.
pub(crate) fn adapt(dir: &Path) -> Result<()> {
    ensure!(!setup::is_cache_refused(), "RAFT_XTASK_NO_CACHE is set, so there is no compiled RocksDB to use");
    let root = workspace_root(dir)?;
    let changes = Changes::plan(&root)?;
    fit_lock_file(&root)?;
    prerequisites::ensure()?;
    let library = rocksdb::compiled(None)?.context("there is no place for a compiled RocksDB")?;
    changes.apply(&library)?;
    eprintln!("RocksDB: {} uses the library in {}", root.display(), library.display());
    Ok(())
}

fn ensure_empty(dir: &Path) -> Result<()> {
    match fs::read_dir(dir).map(|mut entries| entries.next().is_none()) {
        Ok(true) => Ok(()),
        Ok(false) => bail!(
            "{} has files, and nothing was changed. For a project that exists, use `cargo xtask setup --for`",
            dir.display()
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot use {} as a folder", dir.display())),
    }
}

/// The names and texts of the files of a new project in `dir`.
fn files(dir: &Path) -> Result<[(&'static str, String); 5]> {
    let root = workspace::root();
    let readme = read(&root.join("README.md"))?;
    let lock = read(&root.join("Cargo.lock"))?;

    let name = package_name(dir, &lock);
    let dependencies = code_block(&readme, "toml")?;
    // With a workspace of its own, the project may lie inside of another one.
    let manifest = format!(
        "[package]\nname = \"{name}\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n{dependencies}\n[workspace]\n"
    );
    let mut manifest: DocumentMut = manifest.parse()?;
    let library = root.join("raft-node");
    let path = library.to_str().with_context(|| format!("{} is not UTF-8", library.display()))?;
    let dependency = manifest["dependencies"]["raft-node"].as_inline_table_mut();
    dependency.context("the README's example does not depend on raft-node")?.insert("path", path.into());

    // The project gets our choice of the processor's instructions, but not our aliases and patches.
    let mut config: DocumentMut = read(&root.join(".cargo/config.toml"))?.parse()?;
    config.retain(|key, _| key == "target" || key == "env");
    Ok([
        ("Cargo.toml", manifest.to_string()),
        ("Cargo.lock", lock),
        ("src/main.rs", code_block(&readme, "rust")?.to_owned()),
        (".cargo/config.toml", config.to_string()),
        (".gitignore", "/target\n/certs\n/data-*\n/prod\n*.key\n".to_owned()),
    ])
}

/// The folder's name, unless cargo would refuse it or a package in our `lock` file has it.
fn package_name<'a>(dir: &'a Path, lock: &str) -> &'a str {
    let name = dir.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let is_taken =
        ["build", "deps", "examples", "incremental"].contains(&name) || lock.contains(&format!("name = \"{name}\"\n"));
    if is_valid && !is_taken { name } else { FALLBACK_NAME }
}

/// The first block of code in this `language`.
fn code_block<'a>(markdown: &'a str, language: &str) -> Result<&'a str> {
    let find = || {
        let (_, from_fence) = markdown.split_once(&format!("```{language}"))?;
        let (_, from_code) = from_fence.split_once('\n')?;
        Some(from_code.split_once("```")?.0)
    };
    find().with_context(|| format!("the README has no block of {language}"))
}

/// The folder that has the lock file of the project in `dir`.
fn workspace_root(dir: &Path) -> Result<PathBuf> {
    ensure!(
        dir.join("Cargo.toml").is_file(),
        "{} has no Cargo.toml; `cargo xtask new` writes a new project",
        dir.display()
    );
    let locate = ["locate-project", "--workspace", "--message-format=plain"];
    let manifest = workspace::read(workspace::cargo().current_dir(dir).args(locate))?;
    Ok(Path::new(manifest.trim_end()).parent().context("cargo names no workspace")?.to_owned())
}

/// Completes the project's lock file as its next build would. Versions that are locked stay.
fn resolve(root: &Path) -> Result<()> {
    workspace::read(workspace::cargo().current_dir(root).args(["update", "--workspace"])).map(drop)
}

/// Fails unless the project has our version of RocksDB. A project without a lock file starts from ours.
fn fit_lock_file(root: &Path) -> Result<()> {
    let ours = read(&workspace::root().join("Cargo.lock"))?;
    let path = root.join("Cargo.lock");
    let is_new = !path.exists();
    if is_new {
        write(&path, &ours)?;
    }
    let outcome = resolve(root).and_then(|()| compare_versions(&ours, &read(&path)?));
    if is_new && outcome.is_err() {
        fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    outcome.with_context(|| format!("{} cannot use the compiled RocksDB", root.display()))
}

fn compare_versions(our_lock: &str, their_lock: &str) -> Result<()> {
    let ours = rocksdb::locked_version(our_lock)?;
    let Ok(theirs) = rocksdb::locked_version(their_lock) else {
        bail!("it does not depend on RocksDB. Add raft-node to its Cargo.toml first");
    };
    ensure!(
        ours == theirs,
        "it has {name} {theirs}, and this clone has {ours}. Type this in the project and try again:\n\n  \
         cargo update {name} --precise {ours}\n\n\
         If cargo refuses, check out the revision that the project depends on in this clone.",
        name = rocksdb::CRATE
    );
    Ok(())
}

/// What changes in a project's folder `.cargo`. It is planned first, so that a bad file stops the command early.
struct Changes {
    folder: PathBuf,
    config_path: PathBuf,
    config: String,
}

impl Changes {
    fn plan(root: &Path) -> Result<Changes> {
        let folder = root.join(".cargo");
        // Cargo prefers the older name if that file exists.
        let config_path = folder.join(if folder.join("config").exists() { "config" } else { "config.toml" });
        let config = with_include(&read_or_empty(&config_path)?);
        let config = config.with_context(|| format!("cannot change {}", config_path.display()))?;
        let included = read_or_empty(&folder.join(INCLUDED))?;
        ensure!(
            included.is_empty() || included.starts_with(rocksdb::SIGNATURE),
            "{} was not written by `cargo xtask`: move it away first",
            folder.join(INCLUDED).display()
        );
        Ok(Changes { folder, config_path, config })
    }

    /// Points the project to the `library`'s folder.
    fn apply(&self, library: &Path) -> Result<()> {
        let ignore_path = self.folder.join(".gitignore");
        let ignored = read_or_empty(&ignore_path)?;
        if !ignored.lines().any(|line| line.trim_start_matches('/') == INCLUDED) {
            write(&ignore_path, &format!("/{INCLUDED}\n{ignored}"))?;
        }
        write(&self.folder.join(INCLUDED), &rocksdb::config(library)?)?;
        write(&self.config_path, &self.config)
    }
}

/// A configuration of cargo that includes [`INCLUDED`], with its other settings and its comments as they were.
fn with_include(config: &str) -> Result<String> {
    let mut config: DocumentMut = config.parse()?;
    // Variables that were copied by hand would outrank the included ones.
    if let Some(variables) = config.get_mut("env").and_then(Item::as_table_like_mut) {
        variables.remove("ROCKSDB_LIB_DIR");
        variables.remove("ROCKSDB_STATIC");
    }
    let entry = InlineTable::from_iter([("path", toml_edit::Value::from(INCLUDED)), ("optional", true.into())]);
    let is_ours = |path: Option<&str>| path == Some(INCLUDED);
    let includes = config.entry("include").or_insert(toml_edit::value(Array::new()));
    if let Some(list) = includes.as_array_mut() {
        if !list.iter().any(|item| is_ours(item.as_str().or_else(|| item.as_inline_table()?.get("path")?.as_str()))) {
            list.push(entry);
        }
    } else {
        let tables = includes.as_array_of_tables_mut().context("`include` is no list")?;
        if !tables.iter().any(|table: &Table| is_ours(table.get("path").and_then(Item::as_str))) {
            tables.push(entry.into_table());
        }
    }
    Ok(config.to_string())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn read_or_empty(path: &Path) -> Result<String> {
    if path.exists() { read(path) } else { Ok(String::new()) }
}

fn write(path: &Path, text: &str) -> Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    rocksdb::write_if_changed(path, text).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INCLUDE: &str = "include = [{ path = \"rocksdb.toml\", optional = true }]\n";

    #[test]
    fn a_folder_with_files_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(".hidden");
        fs::write(&file, "mine").unwrap();
        for (path, reason) in [(dir.path(), "has files"), (&file, "as a folder")] {
            let error = new(&Args { dir: path.to_owned() }).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(read(&file).unwrap(), "mine");
    }

    #[test]
    fn a_new_project_has_the_example_and_depends_on_this_clone() {
        let [(_, manifest), _, (_, main), (_, config), _] = files(Path::new("/projects/queue")).unwrap();
        let manifest: DocumentMut = manifest.parse().unwrap();
        assert_eq!(manifest["package"]["name"].as_str(), Some("queue"));
        assert_eq!(
            manifest["dependencies"]["raft-node"]["path"].as_str(),
            workspace::root().join("raft-node").to_str()
        );
        assert!(main.starts_with("use raft_node::") && main.contains("fn main()") && main.ends_with("}\n"), "{main}");
        assert!(config.contains("+sse4.2") && !config.contains("patch") && !config.contains("xtask"), "{config}");
    }

    #[test]
    fn a_name_that_cargo_would_refuse_is_replaced() {
        for name in ["my project", "3nodes", "tokio", "build", ".."] {
            assert_eq!(package_name(Path::new(name), "name = \"tokio\"\n"), FALLBACK_NAME, "{name}");
        }
    }

    #[test]
    fn other_settings_and_comments_stay() {
        let own = "# Mine.\n[build]\nrustflags = ['--cfg', 'x'] # why\n\n[env]\nA = \"1\"\n";
        let changed = with_include(&format!("{own}ROCKSDB_LIB_DIR = \"/old\"\nROCKSDB_STATIC = \"1\"\n")).unwrap();
        assert_eq!(changed, format!("{INCLUDE}{own}"));
        assert_eq!(with_include("").unwrap(), INCLUDE);
    }

    #[test]
    fn the_file_is_included_once_beside_others() {
        for own in ["include = ['a.toml']", "include = [{ path = 'a.toml' }]", "[[include]]\npath = 'a.toml'\n"] {
            let changed = with_include(own).unwrap();
            assert!(changed.contains("'a.toml'") && changed.contains(INCLUDED), "{changed}");
            assert_eq!(with_include(&changed).unwrap(), changed);
        }
    }

    #[test]
    fn files_that_are_not_understood_are_refused() {
        for (name, text) in [("config.toml", "[env"), ("config", "include = 1"), (INCLUDED, "# Mine.")] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(".cargo").join(name);
            write(&path, text).unwrap();
            let error = Changes::plan(dir.path()).err().unwrap();
            assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
        }
    }

    #[test]
    fn a_second_setup_only_replaces_the_library() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(".cargo").join(name);
        write(&file(".gitignore"), "secret").unwrap();
        for library in ["/cache/old", "/cache/new"] {
            Changes::plan(dir.path()).unwrap().apply(Path::new(library)).unwrap();
            assert!(read(&file(INCLUDED)).unwrap().contains(library));
            assert_eq!(read(&file("config.toml")).unwrap(), INCLUDE);
            assert_eq!(read(&file(".gitignore")).unwrap(), "/rocksdb.toml\nsecret");
        }
    }

    #[test]
    fn another_version_of_rocksdb_comes_with_its_remedy() {
        let lock = |version: &str| format!("[[package]]\nname = \"librocksdb-sys\"\nversion = \"{version}\"\n");
        compare_versions(&lock("0.19.0+11"), &lock("0.19.0+11")).unwrap();
        let error = compare_versions(&lock("0.19.0+11"), &lock("0.19.1+12")).unwrap_err().to_string();
        assert!(error.contains("cargo update librocksdb-sys --precise 0.19.0+11"), "{error}");
    }

    #[test]
    fn a_project_without_rocksdb_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("Cargo.toml"), "[package]\nname = 'other'\nedition = '2024'\n[workspace]\n").unwrap();
        write(&dir.path().join("src/lib.rs"), "").unwrap();
        let error = format!("{:#}", fit_lock_file(&workspace_root(dir.path()).unwrap()).unwrap_err());
        assert!(error.contains("does not depend on RocksDB"), "{error}");
        assert!(!dir.path().join("Cargo.lock").exists());
    }
}
