//! Runs fuzz targets as ordinary tests. The inputs are the corpus, its prefixes, random bytes, and
//! random changes of the corpus. All random inputs come from a fixed seed.
//!
//! A target is a function that takes any bytes and panics if something is wrong. `fuzz/` runs the
//! same functions with libFuzzer. Add the inputs that it finds to `fuzz/corpus/<target>/`, so that
//! these tests cover them.

use std::{cell::Cell, fs, path::PathBuf};

use proptest::{
    collection::vec,
    prelude::*,
    sample::Index,
    test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner},
};

use crate::size;

/// Defines the test of a crate's fuzz targets. The arguments are the prefix of the targets' names, an
/// optional `setup` whose allocations are not counted, and each target with its [memory
/// limit](Target::peak_bytes_max).
///
/// The calling crate needs `allocation-counter` as a dev-dependency. This crate does not depend on it,
/// because it installs a global allocator.
#[macro_export]
macro_rules! fuzz_test {
    ($prefix:literal $(, setup = $setup:expr)?; $($target:ident: $peak_bytes_max:expr,)+) => {
        #[test]
        fn no_bytes_break_a_decoder() {
            $($setup;)?
            $crate::fuzz::try_all($prefix, &[$($crate::fuzz::Target {
                name: stringify!($target),
                measure: |bytes| ::allocation_counter::measure(|| $target(bytes)).bytes_max,
                peak_bytes_max: $peak_bytes_max,
            }),+]);
        }

        $crate::also_in_full!(no_bytes_break_a_decoder);
    };
}

/// A fuzz target and its memory limit.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target's function, and of its directory in `fuzz/corpus`.
    pub name: &'static str,
    /// Runs the target, and returns its peak allocation in bytes. Panics if the decoder is wrong.
    pub measure: fn(&[u8]) -> u64,
    /// The most memory that the target may allocate at once for any input, in bytes.
    pub peak_bytes_max: u64,
}

/// The number of random inputs for each target.
const CASES: u32 = 2_000;
/// Maximum length of a random input.
const RANDOM_BYTES_MAX: usize = 600;
/// How many prefixes of each input in the corpus are tried, the shortest ones first.
const PREFIXES_MAX: usize = 300;

/// Runs all targets of one crate. Their names start with `prefix`.
///
/// # Panics
/// If a target fails, in which case the message has the smallest failing input that was found. Also panics if
/// `targets` and `fuzz/` do not have the same targets, or if cargo-fuzz would not run one of them.
pub fn try_all(prefix: &str, targets: &[Target]) {
    assert_eq!(
        corpus_names(prefix),
        sorted_names(targets),
        "the directories of fuzz/corpus and the targets of this crate"
    );
    let program = fs::read_to_string(fuzz_path("src/main.rs")).expect("the fuzzer's source can be read");
    for target in targets {
        let is_listed = program.split([' ', ',', ';']).any(|word| word == target.name);
        assert!(is_listed, "fuzz/src/main.rs does not list {}", target.name);
        target.run_inputs();
    }
}

impl Target {
    fn run_inputs(&self) {
        let (corpus, peak) = (corpus(self.name), Cell::new(0));
        for (file, bytes) in &corpus {
            for cut in (0..bytes.len().min(size::of(PREFIXES_MAX / 20, PREFIXES_MAX))).chain([bytes.len()]) {
                self.check(&bytes[..cut], &peak)
                    .unwrap_or_else(|why| panic!("{}: {file}, cut at {cut}: {why}", self.name));
            }
        }
        let config =
            Config { cases: size::of(CASES / 20, CASES), failure_persistence: None, ..Config::default() };
        // A fixed seed, so that this test gives the same result everywhere. libFuzzer looks for new
        // inputs.
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
        let corpus = corpus.into_iter().map(|(_, bytes)| bytes).collect();
        let tried = TestRunner::new_with_rng(config, rng)
            .run(&input(corpus), |bytes| self.check(&bytes, &peak).map_err(TestCaseError::fail));
        if let Err(TestError::Fail(why, bytes)) = tried {
            panic!("{}: {why}\n  input: {}", self.name, data_encoding::HEXLOWER.encode(&bytes));
        }
        eprintln!("{}: peak allocation {} bytes, limit {}", self.name, peak.get(), self.peak_bytes_max);
    }

    fn check(&self, bytes: &[u8], peak: &Cell<u64>) -> Result<(), String> {
        let allocated = (self.measure)(bytes);
        peak.set(peak.get().max(allocated));
        if allocated <= self.peak_bytes_max {
            return Ok(());
        }
        let (length, limit) = (bytes.len(), self.peak_bytes_max);
        Err(format!("an input of {length} bytes allocated {allocated} bytes; the limit is {limit}"))
    }
}

/// Random bytes, or an input of the corpus with a few changes.
fn input(corpus: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let change = (0_u8..5, any::<Index>(), any::<Index>(), vec(any::<u8>(), 1..8));
    let changed = (prop::sample::select(corpus), vec(change, 1..4)).prop_map(|(mut bytes, changes)| {
        for (kind, at, to, new) in changes {
            mutate(&mut bytes, kind, (at, to), &new);
        }
        bytes
    });
    prop_oneof![1 => vec(any::<u8>(), 0..RANDOM_BYTES_MAX), 3 => changed]
}

fn mutate(bytes: &mut Vec<u8>, kind: u8, (at, to): (Index, Index), new: &[u8]) {
    let (one, other) = (at.index(bytes.len() + 1), to.index(bytes.len() + 1));
    let range = one.min(other)..one.max(other);
    match kind {
        // The largest value is the most likely to break a length check.
        0 => bytes.iter_mut().skip(one).take(new.len().min(4)).for_each(|byte| *byte = 0xff),
        1 => bytes.iter_mut().skip(one).zip(new).for_each(|(byte, new)| *byte = *new),
        2 => drop(bytes.splice(one..one, new.iter().copied())),
        3 => drop(bytes.drain(range)),
        _ => {
            let again = bytes[range].to_vec();
            bytes.extend(again);
        }
    }
}

fn sorted_names(targets: &[Target]) -> Vec<String> {
    let mut names: Vec<_> = targets.iter().map(|target| target.name.to_owned()).collect();
    names.sort();
    names
}

/// The directories of `fuzz/corpus` whose names start with `prefix`.
fn corpus_names(prefix: &str) -> Vec<String> {
    let directories = entries("corpus").into_iter();
    let names = directories.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    names.filter(|name| name.starts_with(prefix)).collect()
}

fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
    let read = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (path.display().to_string(), bytes)
    };
    let corpus: Vec<_> = entries(&format!("corpus/{target}")).into_iter().map(read).collect();
    assert!(!corpus.is_empty(), "fuzz/corpus/{target} is empty");
    corpus
}

fn fuzz_path(path: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz")).join(path)
}

fn entries(folder: &str) -> Vec<PathBuf> {
    let folder = fuzz_path(folder);
    let found = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<_> = found.map(|entry| entry.expect("an entry can be read").path()).collect();
    paths.sort();
    paths
}
