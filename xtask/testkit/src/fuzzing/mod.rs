//! Runs the fuzz targets of a crate as ordinary tests.
//!
//! A target returns whether its input was valid enough to get past the first checks. A test whose inputs are all
//! rejected at once proves little, so a tenth of them must be valid.

mod memory;
mod mutation;

use std::cell::Cell;
use std::path::{Path, PathBuf};

use proptest::test_runner::{Config, TestRunner};

/// Runs the target `name` on its corpus, which is `fuzz/corpus/NAME` in the directory `package`.
#[track_caller]
pub fn replay_corpus(package: &str, name: &str, run: impl Fn(&[u8]) -> bool) {
    let corpus = corpus(package, name);
    let valid = corpus.iter().filter(|input| run(input)).count();
    assert!(valid * 10 >= corpus.len(), "{name}: only {valid} of {} inputs of the corpus are valid", corpus.len());
}

/// Runs the target `name` on `cases` inputs: mutations of its corpus, and random bytes.
#[track_caller]
pub fn mutate_corpus(package: &str, name: &str, cases: u32, run: impl Fn(&[u8]) -> bool) {
    let valid = Cell::new(0);
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&mutation::inputs(corpus(package, name)), |input| {
        valid.update(|count| count + u32::from(run(&input)));
        Ok(())
    });
    if let Err(failure) = outcome {
        panic!("{name}: {failure}\nput the bytes into a file in fuzz/corpus/{name}: they are replayed from then on");
    }
    assert!(valid.get() * 10 >= cases, "{name}: only {} of {cases} inputs are valid", valid.get());
}

/// Checks that the programs in `fuzz/fuzz_targets` of `package` are those of `targets`: a target without a program is
/// never fuzzed, and a program without a target is no test.
#[track_caller]
pub fn assert_programs_match(package: &str, targets: impl Iterator<Item = &'static str>) {
    let mut targets: Vec<_> = targets.collect();
    targets.sort_unstable();
    let programs = list(&Path::new(package).join("fuzz/fuzz_targets"));
    let programs: Vec<_> = programs.iter().map(|path| path.file_stem().unwrap().to_str().unwrap()).collect();
    assert_eq!(programs, targets, "programs on the left, targets on the right");
}

fn corpus(package: &str, name: &str) -> Vec<Vec<u8>> {
    let dir = Path::new(package).join("fuzz/corpus").join(name);
    let paths = list(&dir);
    assert!(paths.len() >= 5, "{} has hardly any input", dir.display());
    paths.iter().map(|path| std::fs::read(path).unwrap()).collect()
}

/// The files in a directory, in the order of their names.
fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}
