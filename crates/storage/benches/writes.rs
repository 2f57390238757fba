//! Measures the cost of Merkle trees on the write path: overwrites on the disk engine with and without tree
//! maintenance, in the same run.
//!
//! Run it with `cargo bench -p chinwag-storage --bench writes [-- KEYS]`; the default is a million keys. Like
//! the store, every write reads the existing record and commits the new one together with the replica clock.
//! With a tree, the write also hashes both records, stores a dirty mark if the leaf was clean, and updates
//! the tree. Each round corresponds to one minute at 5,000 writes per second, and ends with a checkpoint.
//!
//! Times are the CPU time of the process, including the engine's threads, until the engine is closed. The
//! benchmark fails if it misses the goal.

use std::error::Error;
use std::io::{self, Write};

use bytes::Bytes;
use chinwag_merkle::{
    Cutoff, EntryHash, MerkleTree, PrefixInterval, TreeCheckpoint, TreeEntry, TreeKey, entry_hash,
};
use chinwag_storage::{ColumnFamily, DiskEngine, DiskOptions, Engine, WriteBatch};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use rustix::time::{ClockId, clock_gettime};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The size of each record in bytes.
const RECORD_BYTES: usize = 200;
/// The number of overwrites in a round.
const WRITES: u64 = 300_000;
/// The number of rounds. Each runs once without a tree and once with one.
const ROUNDS: u64 = 3;
/// The number of writes that are submitted before the benchmark waits for a commit.
const IN_FLIGHT: u64 = 64;
/// The number of records in each batch while the data directory is filled.
const FILL_BATCH_RECORDS: u64 = 1_000;
/// The highest acceptable ratio of a write's cost with a tree to its cost without.
const GOAL: f64 = 1.15;
/// Spreads indices over the ring, as hashing would.
const SPREAD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

fn main() -> Result<()> {
    let keys: u64 = std::env::args().filter_map(|argument| argument.parse().ok()).next().unwrap_or(1_000_000);
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "{keys} keys, records of {RECORD_BYTES} bytes, {WRITES} random overwrites: CPU us per write"
    )?;
    let mut plain = f64::MAX;
    let mut with_tree = f64::MAX;
    for round in 1..=ROUNDS {
        let without = Round::new(keys, None)?.run(round)?;
        let with = Round::new(keys, Some(initial_tree(keys)?))?.run(round)?;
        writeln!(
            out,
            "  {:.2} without a tree, {:.2} with ({} dirty marks, {} digests saved): {:.3} times as much",
            without.micros,
            with.micros,
            with.marks,
            with.digests,
            with.micros / without.micros
        )?;
        out.flush()?;
        (plain, with_tree) = (plain.min(without.micros), with_tree.min(with.micros));
    }
    let ratio = with_tree / plain;
    writeln!(
        out,
        "CPU with a Merkle tree relative to without, best run of each: {ratio:.3} (goal: at most {GOAL})"
    )?;
    if ratio <= GOAL { Ok(()) } else { Err("the goal is missed".into()) }
}

/// The raw key of a record. Raw keys sort by ring position.
fn raw_key(index: u64) -> Bytes {
    let position = position(index);
    let mut raw_key = position.to_be_bytes().to_vec();
    raw_key.extend(format!("key-{index:016}").into_bytes());
    raw_key.into()
}

fn position(index: u64) -> u128 {
    u128::from(index).wrapping_mul(SPREAD)
}

/// An incompressible record.
fn record(rng: &mut StdRng) -> Bytes {
    let mut record = vec![0; RECORD_BYTES];
    rng.fill_bytes(&mut record);
    record.into()
}

fn tree_key() -> TreeKey {
    TreeKey::new(*b"a key for trials")
}

fn entry_hash_of(raw_key: &[u8], record: &[u8]) -> EntryHash {
    entry_hash(&tree_key(), raw_key, record)
}

/// The initial records, which are the same in every round.
fn initial_records(keys: u64) -> impl Iterator<Item = (u64, Bytes)> {
    let mut rng = StdRng::seed_from_u64(0);
    (0..keys).map(move |index| (index, record(&mut rng)))
}

/// The checkpointed Merkle tree of the initial records.
fn initial_tree(keys: u64) -> Result<MerkleTree> {
    let entry = |(index, record): (u64, Bytes)| TreeEntry {
        position: position(index),
        entry_hash: entry_hash_of(&raw_key(index), &record),
    };
    let mut entries: Vec<TreeEntry> = initial_records(keys).map(entry).collect();
    entries.sort_unstable();
    let mut tree = MerkleTree::from_entries(PrefixInterval::WHOLE, entries)?;
    checkpoint_steps(&mut tree).for_each(drop);
    Ok(tree)
}

fn checkpoint_steps(tree: &mut MerkleTree) -> impl Iterator<Item = TreeCheckpoint> {
    let first = tree.checkpoint(0);
    std::iter::successors(Some(first), |step| Some(tree.checkpoint(step.next?)))
}

/// One run of the benchmark, on a freshly filled data directory.
struct Round {
    _directory: tempfile::TempDir,
    engine: DiskEngine,
    keys: u64,
    tree: Option<MerkleTree>,
    marks: u64,
    digests: u64,
}

/// The result of one run.
struct RoundResult {
    micros: f64,
    marks: u64,
    digests: u64,
}

impl Round {
    fn new(keys: u64, tree: Option<MerkleTree>) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let engine = DiskEngine::open(directory.path(), DiskOptions::default())?;
        let mut batch = WriteBatch::default();
        for (index, record) in initial_records(keys) {
            batch.put(ColumnFamily::Keys, raw_key(index), record);
            if index.is_multiple_of(FILL_BATCH_RECORDS) {
                engine.commit(std::mem::take(&mut batch)).wait()?;
            }
        }
        engine.commit(batch).wait()?;
        // Reopening the engine flushes the initial records before the measurement starts.
        engine.close()?;
        let engine = DiskEngine::open(directory.path(), DiskOptions::default())?;
        Ok(Self { _directory: directory, engine, keys, tree, marks: 0, digests: 0 })
    }

    /// Runs the writes of one round, and measures the CPU time per write.
    fn run(mut self, round: u64) -> Result<RoundResult> {
        let mut rng = StdRng::seed_from_u64(round);
        let before = cpu_seconds();
        for number in 0..WRITES {
            let index = rng.random_range(0..self.keys);
            let batch = self.write(number, index, record(&mut rng))?;
            let commit = self.engine.commit(batch);
            if number.is_multiple_of(IN_FLIGHT) {
                commit.wait()?;
            }
        }
        let checkpoint = self.checkpoint();
        self.engine.commit(checkpoint).wait()?;
        self.engine.close()?;
        let micros = (cpu_seconds() - before) * 1e6 / WRITES as f64;
        Ok(RoundResult { micros, marks: self.marks, digests: self.digests })
    }

    fn write(&mut self, number: u64, index: u64, record: Bytes) -> Result<WriteBatch> {
        let raw_key = raw_key(index);
        let old = self.engine.get(ColumnFamily::Keys, &raw_key)?.ok_or("a key is missing")?;
        let mut batch = WriteBatch::default();
        if let Some(tree) = &mut self.tree {
            // 5,000 writes a second.
            let now_ms = number / 5;
            if number.is_multiple_of(5_000) {
                tree.set_horizon(Cutoff::at(now_ms, 20_000));
            }
            let old = entry_hash_of(&raw_key, &old);
            let new = entry_hash_of(&raw_key, &record);
            if let Some(leaf) = tree.mark(position(index)) {
                self.marks += 1;
                batch.put(ColumnFamily::DirtyLeaves, dirty_leaf_key(leaf), Bytes::from_static(&[0; 9]));
            }
            let oversized_leaf = tree.apply(position(index), Some(old), Some(new), now_ms);
            debug_assert_eq!(oversized_leaf, None, "no key is new");
        }
        batch.put(
            ColumnFamily::Clocks,
            Bytes::from_static(&[0; 11]),
            Bytes::copy_from_slice(&number.to_be_bytes()),
        );
        batch.put(ColumnFamily::Keys, raw_key, record);
        Ok(batch)
    }

    /// Returns a batch that stores the digests of the changed leaves and deletes the dirty marks.
    fn checkpoint(&mut self) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for checkpoint in self.tree.iter_mut().flat_map(checkpoint_steps) {
            for leaf in &checkpoint.leaves {
                let digest =
                    [&leaf.digest.sum.to_be_bytes()[..], &leaf.digest.count.to_be_bytes(), &[0; 16]].concat();
                batch.put(ColumnFamily::LeafDigests, leaf.interval.first().to_be_bytes(), digest);
            }
            for mark in &checkpoint.marks {
                batch.remove(ColumnFamily::DirtyLeaves, dirty_leaf_key(*mark));
            }
            self.digests += checkpoint.leaves.len() as u64;
        }
        batch
    }
}

fn dirty_leaf_key(leaf: PrefixInterval) -> Bytes {
    [&leaf.first().to_be_bytes()[..], &[0, 0, 3, leaf.depth()]].concat().into()
}

/// CPU time of all threads of this process.
fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 * 1e-9
}
