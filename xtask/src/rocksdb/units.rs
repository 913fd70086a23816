//! Compiles RocksDB's sources in a few large units, each a file of `#include` lines.
//!
//! Compiled one by one, the sources spend most of their time on the same headers. RocksDB allows joining them: its own
//! Makefile does so for `unity.a`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::recorder::Call;
use crate::report::{Task, say};
use crate::workspace;

/// Fewer units would need more memory. The number is the same on every machine, because it decides which sources share
/// a unit, and the private names of two sources may collide.
const UNITS: u64 = 8;
/// The crate's list of sources, in which related sources are neighbours.
const LIST: &str = "rocksdb_lib_sources.txt";

/// The sources of the library, and how to compile them.
pub(super) struct Sources {
    compiler: String,
    dir: PathBuf,
    flags: Vec<String>,
    names: Vec<String>,
}

impl Sources {
    /// Fails unless all `calls` have the same flags.
    pub(super) fn new(compiler: &str, calls: Vec<Call>) -> Result<Sources> {
        let Call { dir, flags, .. } = calls.first().context("the build script has compiled no source")?.clone();
        ensure!(calls.iter().all(|call| call.dir == dir && call.flags == flags), "the sources have different flags");
        let list = fs::read_to_string(dir.join(LIST)).with_context(|| format!("cannot read {LIST}"))?;
        let place = |name: &str| list.lines().position(|line| Some(line.trim()) == name.strip_prefix("rocksdb/"));
        let mut names: Vec<String> = calls.into_iter().map(|call| call.source).collect();
        names.sort_by_cached_key(|name| (place(name).unwrap_or(usize::MAX), name.clone()));
        Ok(Sources { compiler: compiler.to_owned(), dir, flags, names })
    }

    /// Cuts the sources into runs of about the same size in bytes.
    fn units(&self) -> Result<Vec<&[String]>> {
        let size = |name: &String| Ok(fs::metadata(self.dir.join(name))?.len());
        let sizes: Vec<u64> = self.names.iter().map(size).collect::<Result<_>>()?;
        let total = sizes.iter().sum::<u64>().max(1);
        let mut units = Vec::new();
        let mut start = 0;
        let mut bytes = 0;
        for (index, size) in sizes.iter().enumerate() {
            let unit = bytes * UNITS / total;
            bytes += size;
            if bytes * UNITS / total > unit || index + 1 == sizes.len() {
                units.push(&self.names[start..=index]);
                start = index + 1;
            }
        }
        Ok(units)
    }

    /// Compiles everything into `out`, with `jobs` compilers at a time, and returns the object files.
    ///
    /// If a unit does not compile, its sources are compiled one by one. The compilers' messages go to `log`.
    pub(super) fn compile(&self, out: &Path, jobs: usize, log: &File, task: &mut Task) -> Result<Vec<PathBuf>> {
        fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
        let units = self.units()?;
        let run = Run { sources: self, out, log, done: AtomicUsize::new(0) };
        let next = AtomicUsize::new(0);
        let has_failed = AtomicBool::new(false);
        let work = || -> Result<Vec<PathBuf>> {
            let mut objects = Vec::new();
            while !has_failed.load(Ordering::Relaxed) {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let Some(unit) = units.get(number) else { break };
                objects.extend(run.unit(number, unit).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?);
            }
            Ok(objects)
        };
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            while !workers.iter().all(std::thread::ScopedJoinHandle::is_finished) {
                task.progress(run.done.load(Ordering::Relaxed) as u64, self.names.len() as u64);
                std::thread::sleep(Duration::from_millis(200));
            }
            let mut objects = Vec::new();
            for worker in workers {
                objects.extend(worker.join().ok().context("a thread has panicked")??);
            }
            objects.sort();
            Ok(objects)
        })
    }
}

/// What the threads of one compilation share.
struct Run<'a> {
    sources: &'a Sources,
    out: &'a Path,
    log: &'a File,
    /// Number of sources that are compiled.
    done: AtomicUsize,
}

impl Run<'_> {
    fn unit(&self, number: usize, names: &[String]) -> Result<Vec<PathBuf>> {
        let joined = self.out.join(format!("unit-{number}.cc"));
        // The flags put the folder of the crate on the include path.
        let lines: Vec<String> = names.iter().map(|name| format!("#include \"{name}\"\n")).collect();
        fs::write(&joined, lines.concat()).with_context(|| format!("cannot write {}", joined.display()))?;
        let object = joined.with_extension("o");
        if self.file(&joined, &object).is_ok() {
            self.done.fetch_add(names.len(), Ordering::Relaxed);
            return Ok(vec![object]);
        }
        say(&format!(
            "RocksDB: {} sources do not compile as one unit; falling back to the plain build for them, which is slower",
            names.len()
        ));
        let mut objects = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let object = self.out.join(format!("unit-{number}-{index}.o"));
            self.file(Path::new(name), &object)?;
            self.done.fetch_add(1, Ordering::Relaxed);
            objects.push(object);
        }
        Ok(objects)
    }

    fn file(&self, source: &Path, object: &Path) -> Result<()> {
        let Sources { compiler, dir, flags, .. } = self.sources;
        let mut command = workspace::compiler(compiler);
        // Joined sources shadow each other's names, and the warnings would bury an error.
        command.current_dir(dir).args(flags).args(["-w", "-o"]).arg(object).arg("-c").arg(source);
        let status = command.stdout(self.log.try_clone()?).stderr(self.log.try_clone()?).status();
        let status = status.with_context(|| format!("cannot start `{compiler}`"))?;
        ensure!(status.success(), "the compiler failed on {} ({status})", source.display());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// A crate in `dir` with these sources, whose calls were recorded in reverse order.
    fn sources(dir: &Path, texts: &[String]) -> Sources {
        fs::create_dir(dir.join("rocksdb")).unwrap();
        let names: Vec<String> = (0..texts.len()).map(|number| format!("{number}.cc")).collect();
        fs::write(dir.join(LIST), names.join("\n")).unwrap();
        let mut calls = Vec::new();
        for (name, text) in names.iter().zip(texts).rev() {
            let source = format!("rocksdb/{name}");
            fs::write(dir.join(&source), format!("{text:60}\n")).unwrap();
            calls.push(Call { dir: dir.to_owned(), flags: vec!["-I.".to_owned(), "-DONE=1".to_owned()], source });
        }
        Sources::new("c++", calls).unwrap()
    }

    fn compile(sources: &Sources) -> Result<Vec<PathBuf>> {
        let log = File::create(sources.dir.join("log")).unwrap();
        sources.compile(&sources.dir.join("out"), 2, &log, &mut Task::spinner("test"))
    }

    fn functions() -> Vec<String> {
        (0..16).map(|number| format!("int f{number}() {{ return ONE; }}")).collect()
    }

    #[test]
    fn units_have_the_same_size_and_the_order_of_the_list() {
        let dir = tempfile::tempdir().unwrap();
        let sources = sources(dir.path(), &functions());
        let pair = |unit: usize| [2 * unit, 2 * unit + 1].map(|number| format!("rocksdb/{number}.cc"));
        assert_eq!(sources.units().unwrap(), (0..8).map(pair).collect::<Vec<_>>());
    }

    #[test]
    fn sources_whose_names_collide_are_compiled_one_by_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut texts = functions();
        texts[0] = "static int own = 1; int f0() { return own; }".to_owned();
        texts[1] = "static int own = 2; int f1() { return own; }".to_owned();
        texts[15] = "int f0(), f1(), f9(); int main() { return f0()+f1()+f9(); }".to_owned();
        let objects = compile(&sources(dir.path(), &texts)).unwrap();
        assert_eq!(objects.len(), 7 + 2);
        let program = dir.path().join("program");
        workspace::read(Command::new("c++").args(objects).arg("-o").arg(&program)).unwrap();
        assert_eq!(Command::new(program).status().unwrap().code(), Some(4));
    }

    #[test]
    fn a_source_that_does_not_compile_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let mut texts = functions();
        texts[3] = "#error broken".to_owned();
        let error = compile(&sources(dir.path(), &texts)).unwrap_err();
        assert!(error.to_string().contains("rocksdb/3.cc"), "{error}");
        assert!(fs::read_to_string(dir.path().join("log")).unwrap().contains("broken"));
    }

    #[test]
    fn sources_with_different_flags_are_not_joined() {
        let call = |flag: &str| Call { dir: "/crate".into(), flags: vec![flag.to_owned()], source: "a.cc".to_owned() };
        let error = Sources::new("c++", vec![call("-O2"), call("-O3")]).err().unwrap();
        assert_eq!(error.to_string(), "the sources have different flags");
    }
}
