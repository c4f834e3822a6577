//! Runs the fuzz targets as an ordinary test: over their committed corpora, over mutated copies of them, and over
//! random bytes.

#![expect(clippy::disallowed_methods, reason = "tests read their own files")]

use std::fs;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::Target;

/// The number of mutated copies of each corpus file, and of random inputs, per target.
const CHANGED_COPIES: usize = 40;
const RANDOM_INPUTS: usize = 300;
const RANDOM_LEN_MAX: usize = 512;

fn corpus(folder: &Path) -> Vec<Vec<u8>> {
    let mut files: Vec<_> = fs::read_dir(folder)
        .unwrap_or_else(|e| panic!("{} cannot be read: {e}", folder.display()))
        .map(|entry| entry.expect("an entry of the folder").path())
        .collect();
    assert!(!files.is_empty(), "{} has no corpus", folder.display());
    files.sort();
    files.iter().map(|file| fs::read(file).expect("a corpus file")).collect()
}

/// Runs a target, and on failure prints the input in hex so that it can be added to the corpus.
fn run(name: &str, target: Target, input: &[u8]) {
    let result = std::panic::catch_unwind(|| target(input));
    assert!(result.is_ok(), "{name} fails for {}", data_encoding::HEXLOWER.encode(input));
}

/// Overwrites, inserts or removes some bytes.
fn change(bytes: &mut Vec<u8>, rng: &mut StdRng) {
    for _ in 0..rng.random_range(1..4) {
        if bytes.is_empty() {
            return;
        }
        let at = rng.random_range(0..bytes.len());
        match rng.random_range(0..4) {
            0 => bytes[at] = rng.random(),
            1 => bytes[at] ^= 1 << rng.random_range(0..8),
            2 => bytes.insert(at, rng.random()),
            _ => {
                bytes.remove(at);
            }
        }
    }
}

/// The target that `FUZZ_TARGET` names.
#[must_use]
pub fn chosen(targets: &[(&str, Target)]) -> Target {
    let wanted = std::env::var("FUZZ_TARGET").unwrap_or_default();
    targets.iter().find(|(name, _)| *name == wanted).expect("FUZZ_TARGET names a target").1
}

/// Runs the `targets` of the package in the directory `package`. Each must have a corpus, and each corpus a target.
pub fn exercise(package: &str, targets: &[(&str, Target)]) {
    let corpora = Path::new(package).join("fuzz/corpus");
    assert_eq!(corpora.read_dir().expect("the corpora").count(), targets.len());
    // Seeded as the property tests are. A failure prints its input.
    let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok());
    let mut rng = seed.map_or_else(StdRng::from_os_rng, StdRng::seed_from_u64);
    for &(name, target) in targets {
        for input in corpus(&corpora.join(name)) {
            run(name, target, &input);
            for _ in 0..CHANGED_COPIES {
                let mut input = input.clone();
                change(&mut input, &mut rng);
                run(name, target, &input);
            }
        }
        for _ in 0..RANDOM_INPUTS {
            let mut input = vec![0; rng.random_range(0..RANDOM_LEN_MAX)];
            rng.fill(&mut input[..]);
            run(name, target, &input);
        }
    }
}

#[test]
fn every_target_has_a_fuzzer_that_runs_it() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/src/bin");
    for (name, _) in super::TARGETS {
        let fuzzer = fs::read_to_string(folder.join(format!("{name}.rs"))).expect("a fuzzer");
        assert!(fuzzer.contains(&format!("fuzz::{name}(data)")), "{name}");
    }
}

#[test]
fn no_target_fails_for_its_corpus_or_for_changed_and_random_bytes() {
    exercise(env!("CARGO_MANIFEST_DIR"), &super::TARGETS[..]);
}
