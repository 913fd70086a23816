//! Learns how the build script of `librocksdb-sys` would compile RocksDB, without compiling it.
//!
//! The build script runs with this program as its C++ compiler. For each source of RocksDB, this program records the
//! arguments and delivers an empty object file. So the flags and the list of sources need no copy here.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::workspace;

/// Makes this program act as the compiler, and names the folder for the records.
const FOLDER: &str = "RAFT_XTASK_RECORDS";
/// The real compiler, which answers the build script's questions about versions and flags.
const COMPILER: &str = "RAFT_XTASK_COMPILER";
const EMPTY_OBJECT: &str = "empty.o";

/// One call of the compiler by the build script.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Call {
    /// The working directory, which is the folder of the crate.
    pub(super) dir: PathBuf,
    /// The arguments without those that name the source and the object file.
    pub(super) flags: Vec<String>,
    /// Relative to `dir`.
    pub(super) source: String,
}

/// Makes the build scripts that `cargo` runs for the platform `triple` record their calls in `folder`.
pub(super) fn attach(cargo: &mut Command, triple: &str, compiler: &str, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let empty = folder.join(EMPTY_OBJECT);
    workspace::read(workspace::compiler(compiler).args(["-x", "c++", "-c", "/dev/null", "-o"]).arg(empty))?;
    // Of the variables that name a compiler, this one has the highest rank.
    cargo.env(format!("CXX_{triple}"), std::env::current_exe()?).env(FOLDER, folder).env(COMPILER, compiler);
    // The build script would start the compiler through a cache like sccache, which would keep the empty objects.
    cargo.env("RUSTC_WRAPPER", "");
    Ok(())
}

/// The calls that were recorded in `folder`, in any order.
pub(super) fn calls(folder: &Path) -> Result<Vec<Call>> {
    let mut calls = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            calls.push(serde_json::from_slice(&fs::read(&path)?)?);
        }
    }
    Ok(calls)
}

/// If a build script has started this program as its compiler, does that job and returns the exit code.
pub(crate) fn act_as_compiler() -> Option<Result<u8>> {
    let folder = PathBuf::from(std::env::var_os(FOLDER)?);
    let compiler = std::env::var(COMPILER).unwrap_or_default();
    Some(answer(&folder, &compiler))
}

fn answer(folder: &Path, compiler: &str) -> Result<u8> {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.into_string().ok());
    let arguments: Vec<String> = arguments.collect::<Option<_>>().context("an argument is not UTF-8")?;
    let Some((call, object)) = parse(std::env::current_dir()?, &arguments) else {
        let status = workspace::compiler(compiler).args(&arguments).status();
        return Ok(u8::from(!status.with_context(|| format!("cannot start `{compiler}`"))?.success()));
    };
    let record = folder.join(object.file_name().context("the object file has no name")?).with_extension("json");
    ensure!(!record.exists(), "{} is compiled twice", object.display());
    fs::write(record, serde_json::to_vec(&call)?)?;
    fs::copy(folder.join(EMPTY_OBJECT), object)?;
    Ok(0)
}

/// The call and its object file, if the `arguments` compile a source of RocksDB.
fn parse(dir: PathBuf, arguments: &[String]) -> Option<(Call, PathBuf)> {
    let (source, options) = arguments.split_last()?;
    if !source.starts_with("rocksdb/") && source != "build_version.cc" {
        return None;
    }
    let mut flags = Vec::new();
    let mut object = None;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match option.as_str() {
            "-o" => object = options.next(),
            "-c" | "--" => {}
            _ => flags.push(option.clone()),
        }
    }
    Some((Call { dir, flags, source: source.clone() }, object?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sources_of_rocksdb_are_recorded() {
        let parsed = |line: &str| parse("/crate".into(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for source in ["rocksdb/db/c.cc", "build_version.cc"] {
            let (call, object) = parsed(&format!("-O3 -I rocksdb/ -o /out/1.o -c {source}")).unwrap();
            assert_eq!(call.flags, ["-O3", "-I", "rocksdb/"]);
            assert_eq!(call.source, source);
            assert_eq!(object, Path::new("/out/1.o"));
        }
        for other in ["--version", "-E /out/detect.c", "-msse2 -o /out/check -c /out/flag_check.cpp", "-I rocksdb/"] {
            assert_eq!(parsed(other), None, "{other}");
        }
    }
}
