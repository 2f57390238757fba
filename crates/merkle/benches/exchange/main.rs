//! Benchmarks Merkle trees and exchanges against a tree with fixed fan-out and a rateless invertible Bloom
//! lookup table (IBLT), and prints whether each goal is met.
//!
//! `cargo bench -p chinwag-merkle --bench exchange [-- KEYS]` runs with the given key counts, by default
//! 100,000 and 1,000,000. Times are the CPU time of one thread, and byte counts include both directions.

mod cpu;
mod data;
mod fixed;
mod goals;
mod inflight;
#[path = "../../tests/it/pair.rs"]
mod pair;
mod sketch;
mod updates;

use std::io::{self, Write};

use chinwag_merkle::{Cutoff, Digest, ReplicaGroup, RootHashes, TreeEntry};
use data::{KeyLayout, ReplicaPair, keys};
use fixed::FixedFanoutTree;
use goals::Goals;
use inflight::InFlightCase;
use pair::{PairOutcome, SplitMix, exchange, key_id};

/// The number of exchanges per table row, each with different differing keys and a different salt.
const EXCHANGES: u64 = 12;
/// The number of replica pairs with which `misses` counts missed differences. Each pair is compared twice,
/// with different salts.
const MISSES_PAIRS: u64 = 100;
const TOKENS: u64 = 200;

fn main() -> io::Result<()> {
    let requested: Vec<usize> = std::env::args().filter_map(|argument| argument.parse().ok()).collect();
    let sizes = if requested.is_empty() { vec![100_000, 1_000_000] } else { requested };
    let mut out = io::stdout().lock();
    let mut goals = Goals::default();
    for size in sizes {
        progress(&format!("{size} keys"))?;
        for layout in [KeyLayout::Uniform, KeyLayout::Clustered, KeyLayout::Ascii] {
            exchanges(&mut out, &mut goals, size, layout)?;
        }
        maintenance(&mut out, &mut goals, size)?;
    }
    misses(&mut out, &mut goals)?;
    equal(&mut out, &mut goals)?;
    writes_in_flight(&mut out, &mut goals)?;
    let met = goals.print(&mut out)?;
    writeln!(out, "\nBytes are counted until each side knows which of its keys differ.")?;
    writeln!(out, "The benchmarks of chinwag-storage measure the storage engine's share of the write cost.")?;
    writeln!(out, "To test crash recovery of the tree, run: cargo test -p chinwag-merkle crashes")?;
    if met { Ok(()) } else { Err(io::Error::other("some goals were missed")) }
}

/// The results of one table row: mean bytes, maximum round trips and mean keys read.
#[derive(Default)]
struct ExchangeRow {
    bytes: f64,
    round_trips_max: f64,
    keys_read: f64,
}

fn exchanges(out: &mut impl Write, goals: &mut Goals, size: usize, layout: KeyLayout) -> io::Result<()> {
    let base = keys(size, layout);
    writeln!(
        out,
        "\n{} keys, {layout:?}: half of the differing keys are changed, and a quarter are missing on each \
         side",
        base.len()
    )?;
    writeln!(
        out,
        "{:>7} | {:>9} {:>8} {:>6} {:>8} {:>7} | {:>9} {:>5} | {:>9} | {:>9} {:>9}",
        "differ",
        "bytes",
        "per key",
        "trips",
        "read/key",
        "CPU ms",
        "fan-16",
        "trips",
        "fan-64/4",
        "riblt",
        "its cells"
    )?;
    let rows: &[usize] = match layout {
        KeyLayout::Uniform => &[0, 1, 10, 100, 1_000, 10_000],
        KeyLayout::Clustered => &[100, 1_000, 10_000],
        KeyLayout::Ascii => &[1, 10, 100, 1_000, 10_000],
    };
    for differ in rows.iter().copied().filter(|differ| differ * 4 <= base.len()) {
        progress(&format!("  {layout:?}, {differ} differ"))?;
        let (row, sketch) = exchange_row(out, &base, differ, layout)?;
        let million = size == 1_000_000;
        let per_key = row.bytes / differ.max(1) as f64;
        let name = |label: &str| format!("{label}, {size} keys, {layout:?}, {differ} differ");
        match (layout, differ) {
            (KeyLayout::Uniform, 1 | 10) => goals.at_most(name("bytes"), row.bytes, 4500.0),
            (KeyLayout::Uniform, 1_000) if million => {
                goals.at_most(name("bytes per key"), per_key, 85.0);
                goals.at_most(name("keys read per key, both sides"), row.keys_read / 1e3, 100.0);
            }
            (KeyLayout::Uniform, 10_000) if million => {
                goals.at_most(name("bytes per key"), per_key, 40.0);
                goals.at_most(
                    name("bytes, relative to 1.5 entries of 24 bytes per key"),
                    per_key / 36.0,
                    1.2,
                );
                let small = (sketch * sketch::SMALL_CELL_BYTES) as f64;
                goals.at_most(name("bytes, relative to the smallest sketch"), row.bytes / small, 1.6);
            }
            (KeyLayout::Clustered, 1_000..) => goals.at_most(name("bytes per key"), per_key, 9.0),
            _ => {}
        }
        if layout != KeyLayout::Clustered {
            goals.at_most(name("round trips"), row.round_trips_max, 3.0);
        }
    }
    Ok(())
}

fn exchange_row(
    out: &mut impl Write,
    base: &[TreeEntry],
    differ: usize,
    layout: KeyLayout,
) -> io::Result<(ExchangeRow, usize)> {
    let mut row = ExchangeRow::default();
    let mut seconds = 0.0;
    let mut last = None;
    let exchanges = if differ >= 10_000 { EXCHANGES / 4 } else { EXCHANGES };
    for seed in 0..exchanges {
        let pair = ReplicaPair::new(base, differ, layout, seed);
        let (took, outcome) = cpu::seconds(|| run(&pair, seed));
        row.bytes += outcome.bytes.iter().sum::<usize>() as f64 / exchanges as f64;
        row.keys_read += outcome.keys_scanned() as f64 / exchanges as f64;
        row.round_trips_max = row.round_trips_max.max(outcome.bytes.len() as f64 / 2.0);
        seconds += took / exchanges as f64;
        last = Some(pair);
    }
    let pair = last.expect("there was an exchange");
    let cells = sketch::cells_needed(&pair);
    let full_hashes = FixedFanoutTree::compare(&pair, 4, 16);
    let short_hashes = FixedFanoutTree::compare(&pair, 6, 4);
    let per_key = |value: f64| if differ == 0 { value } else { value / differ as f64 };
    writeln!(
        out,
        "{differ:>7} | {:>9.0} {:>8.1} {:>6.1} {:>8.1} {:>7.2} | {:>9.1} {:>5} | {:>9.1} | {:>9.1} {:>9.1}",
        row.bytes,
        per_key(row.bytes),
        row.round_trips_max,
        per_key(row.keys_read),
        seconds * 1e3,
        per_key(full_hashes.bytes as f64),
        full_hashes.round_trips,
        per_key(short_hashes.bytes as f64),
        per_key((cells * sketch::CELL_BYTES) as f64),
        per_key((cells * sketch::SMALL_CELL_BYTES) as f64),
    )?;
    Ok((row, cells))
}

fn run(pair: &ReplicaPair, salt: u64) -> PairOutcome {
    exchange(&pair.replicas[0], &pair.replicas[1], SplitMix(salt).next(), None)
}

fn maintenance(out: &mut impl Write, goals: &mut Goals, size: usize) -> io::Result<()> {
    progress("  tree maintenance")?;
    let uniform = data::SortedReplica::new(keys(size, KeyLayout::Uniform));
    let ascii = keys(size, KeyLayout::Ascii);
    let updates = updates::updates(&uniform);
    writeln!(
        out,
        "\n{size} keys: CPU ns per overwrite, including two hashes of 28 bytes ({:.0} ns)",
        updates.hashes
    )?;
    for (fan, nanos) in updates.fixed {
        let memory =
            FixedFanoutTree::from_entries(&uniform.entries, fan.ilog2()).bytes() as f64 / size as f64;
        writeln!(out, "  fixed fan-{fan:<4} {nanos:>6.0}   {memory:.2} bytes of memory per key")?;
    }
    let fixed = updates.fixed.map(|(_, nanos)| nanos).into_iter().fold(f64::MAX, f64::min);
    let per_key = |bytes: usize, keys: usize| bytes as f64 / keys as f64;
    writeln!(
        out,
        "  leaf index     {:>6.0}   {:.2} times the best fixed tree",
        updates.leaf_index,
        updates.leaf_index / fixed
    )?;
    writeln!(
        out,
        "  tree           {:>6.0}   including dirty marks and tracking of recent versions",
        updates.tree
    )?;
    let loaded = per_key(uniform.leaf_index.bytes(), size);
    let [grown, grown_ascii] = [&uniform.entries, &ascii].map(|entries| updates::grow(entries));
    let grown_uniform = per_key(grown.bytes, size);
    let skewed = per_key(grown_ascii.bytes, ascii.len());
    writeln!(
        out,
        "  bytes of memory per key: {loaded:.2} loaded, {grown_uniform:.2} grown key by key, {skewed:.2} of skewed keys"
    )?;
    writeln!(out, "  keys rescanned per inserted key: {:.2}", grown.keys_read as f64 / size as f64)?;
    writeln!(out, "  a snapshot: {:.3} ms", updates::snapshot_seconds(&uniform) * 1e3)?;
    let encode = sketch::encode_seconds(&uniform.entries[..100_000.min(size)], 2_048);
    writeln!(out, "  riblt, 2048 cells of 100,000 keys: {:.0} ms for each side", encode * 1e3)?;
    let recovery = updates::recovery_seconds(&uniform);
    let (split, joined) = updates::leaves_scanned_at_tokens(&uniform, TOKENS);
    let name = |label: &str| format!("{label}, {size} keys");
    goals.at_most(name("update, ns of CPU"), updates.leaf_index, 120.0);
    goals.at_most(name("memory per key, bytes"), grown_uniform.max(loaded), 1.2);
    goals.at_most(name("memory per key, bytes, byte-ordered"), skewed, 2.5);
    goals.at_most(
        name("all leaves rescanned, CPU s per 1e6 keys, excluding reads"),
        recovery * 1e6 / size as f64,
        0.5,
    );
    goals.at_most(name(&format!("leaves scanned to split at a token, of {TOKENS}")), split as f64, 1.0);
    goals.at_most(name(&format!("leaves scanned to join at a token, of {TOKENS}")), joined as f64, 1.0);
    Ok(())
}

/// Counts the differences missed by one exchange, and by two consecutive exchanges.
fn misses(out: &mut impl Write, goals: &mut Goals) -> io::Result<()> {
    progress("misses")?;
    let base = keys(100_000, KeyLayout::Uniform);
    let mut differing = 0;
    let mut missed = 0;
    let mut missed_twice = 0;
    let mut false_positives = 0;
    for seed in 0..MISSES_PAIRS {
        let pair =
            ReplicaPair::new(&base, if seed % 2 == 0 { 10_000 } else { 1_000 }, KeyLayout::Uniform, seed);
        let first = run(&pair, 2 * seed);
        let second = run(&pair, 2 * seed + 1);
        let truth = &pair.only[0] | &pair.only[1];
        let miss = |outcome: &PairOutcome| {
            let sides = [&outcome.initiator, &outcome.responder];
            let unknown = |side: usize| {
                pair.only[side]
                    .iter()
                    .filter(move |position| sides[side].found.binary_search(position).is_err())
            };
            unknown(0).chain(unknown(1)).copied().collect::<std::collections::BTreeSet<u128>>()
        };
        let one = miss(&first);
        let other = miss(&second);
        differing += 2 * pair.differing;
        missed += one.len() + other.len();
        missed_twice += (&one & &other).len();
        false_positives +=
            first.positions().difference(&truth).count() + second.positions().difference(&truth).count();
    }
    writeln!(
        out,
        "\n{} exchanges over 100,000 keys: of {differing} differing keys {missed} were missed,",
        2 * MISSES_PAIRS
    )?;
    writeln!(
        out,
        "{missed_twice} of them twice in a row; {false_positives} keys were mistaken for differing ones"
    )?;
    goals.at_most("differing keys missed by an exchange, share", missed as f64 / differing as f64, 2e-4);
    goals.at_most("differing keys missed by two in a row", missed_twice as f64, 0.0);
    Ok(())
}

/// Measures the cost of confirming that replicas are equal.
fn equal(out: &mut impl Write, goals: &mut Goals) -> io::Result<()> {
    let trees: u16 = 256;
    let tree = |partition| {
        (ReplicaGroup { partition, class: 3 }, Digest { count: 4000, sum: u128::from(partition) << 80 })
    };
    let cutoff = Cutoff::at(1_800_000_000_000, 5_000);
    let roots = RootHashes::new(key_id(), cutoff, SplitMix(1).next(), (0..trees).map(tree)).encode().len();
    let pair = ReplicaPair::new(&keys(100_000, KeyLayout::Uniform), 0, KeyLayout::Uniform, 0);
    let alone = run(&pair, 1);
    let bytes = alone.bytes.iter().sum::<usize>() as f64;
    writeln!(out, "\nequal ranges: {roots} bytes for a batch of {trees}, {bytes} for a single range")?;
    goals.at_most("equal ranges, bytes per range in a batch of 256", roots as f64 / f64::from(trees), 12.0);
    goals.at_most("equal ranges, bytes for a single range", bytes, 64.0);
    goals.at_most("equal ranges, keys read", alone.keys_scanned() as f64, 0.0);
    Ok(())
}

/// Measures false differences between replicas that lose no writes but have writes in flight.
fn writes_in_flight(out: &mut impl Write, goals: &mut Goals) -> io::Result<()> {
    writeln!(out, "\nwrites in flight, no loss, 0.5 % of deliveries slow; compared every 500 ms for 40 s")?;
    writeln!(
        out,
        "{:>9} {:>8} {:>8} {:>8} | {:>12} {:>8} {:>14} {:>13} {:>9}",
        "writes/s",
        "keys",
        "slow ms",
        "grace ms",
        "differ live",
        "clean",
        "false diffs",
        "false writes",
        "max recent"
    )?;
    let case = |keys, delay_max_ms, grace_ms| InFlightCase { rate: 10, keys, delay_max_ms, grace_ms };
    let cases = [
        case(100_000, 2_000, 5_000),
        case(1_000, 2_000, 5_000),
        case(100_000, 10_000, 12_000),
        case(100_000, 10_000, 5_000),
    ];
    for case in cases {
        let InFlightCase { rate, keys, delay_max_ms, grace_ms } = case;
        progress(&format!("writes in flight, maximum delay {delay_max_ms} ms, grace {grace_ms} ms"))?;
        let results = inflight::run(case);
        let live = results.live as f64 / results.comparisons as f64;
        let clean = format!("{}/{}", results.roots_equal, results.comparisons);
        writeln!(
            out,
            "{:>9} {keys:>8} {delay_max_ms:>8} {grace_ms:>8} | {live:>12.1} {clean:>8} {:>14} {:>13} {:>9}",
            rate * 1_000,
            results.false_differences,
            results.false_writes,
            results.recent_max,
        )?;
        let name =
            |label: &str| format!("{label}, {keys} keys, delays {delay_max_ms} ms, grace {grace_ms} ms");
        if delay_max_ms < grace_ms {
            goals.at_most(name("false differences"), results.false_differences as f64, 0.0);
            goals.at_most(name("false repair writes"), results.false_writes as f64, 0.0);
        }
    }
    Ok(())
}

fn progress(label: &str) -> io::Result<()> {
    writeln!(io::stderr(), "{label}")
}
