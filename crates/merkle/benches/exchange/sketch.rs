//! The second baseline: a rateless invertible Bloom lookup table (IBLT) of the whole set, using the `riblt`
//! crate.

use std::collections::BTreeSet;

use chinwag_merkle::TreeEntry;
use riblt::{CodedSymbol, RandomMapping, RatelessIBLT, Symbol};

use crate::cpu::seconds;
use crate::data::ReplicaPair;

/// The size of an IBLT cell in bytes: position and hash, a 64-bit checksum, and a count.
pub(crate) const CELL_BYTES: usize = 24 + 8 + 1;
/// The smallest plausible size of a cell in bytes: a 64-bit id that the replica can map back to a key, a
/// 32-bit checksum, and a count.
pub(crate) const SMALL_CELL_BYTES: usize = 8 + 4 + 1;

/// An entry's position and 64 bits of its hash.
#[derive(Clone, PartialEq, Eq, Debug)]
struct SketchRecord([u8; 24]);

impl Symbol for SketchRecord {
    const BYTE_ARRAY_LENGTH: usize = 24;

    fn encode_to_bytes(&self) -> Vec<u8> {
        self.0.to_vec()
    }

    fn decode_from_bytes(bytes: &Vec<u8>) -> Self {
        Self(bytes.as_slice().try_into().expect("symbols have 24 bytes"))
    }
}

impl SketchRecord {
    fn from_entry(entry: &TreeEntry) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = entry.entry_hash.0.to_le_bytes();
        let mut bytes = [0; 24];
        bytes[..16].copy_from_slice(&entry.position.to_be_bytes());
        bytes[16..].copy_from_slice(&[a, b, c, d, e, f, g, h]);
        Self(bytes)
    }
}

/// Returns the smallest number of IBLT cells from which all differences can be decoded. Entries that both
/// replicas have would cancel out, so the function does not encode them.
pub(crate) fn cells_needed(pair: &ReplicaPair) -> usize {
    let only = |side: usize| {
        let differs = |entry: &&TreeEntry| pair.only[side].contains(&entry.position);
        pair.replicas[side].entries.iter().filter(differs).map(SketchRecord::from_entry).collect::<Vec<_>>()
    };
    let sides = [only(0), only(1)];
    let mut too_few = 0;
    let mut enough = 4 * pair.differing_entries().max(8);
    while enough - too_few > 1 {
        let cells = usize::midpoint(enough, too_few);
        *(if decodes(&sides, cells) { &mut enough } else { &mut too_few }) = cells;
    }
    enough
}

/// Returns the CPU time, in seconds, for one side to encode all its entries.
pub(crate) fn encode_seconds(entries: &[TreeEntry], cells: usize) -> f64 {
    let records: Vec<SketchRecord> = entries.iter().map(SketchRecord::from_entry).collect();
    let (seconds, _sketch) = seconds(|| {
        let mut sketch = RatelessIBLT::new(records);
        sketch.extend_coded_symbols(cells - 1);
        sketch
    });
    seconds
}

fn decodes(sides: &[Vec<SketchRecord>; 2], cells: usize) -> bool {
    let mut coded: Vec<CodedSymbol<SketchRecord>> = (0..cells).map(|_| CodedSymbol::new()).collect();
    let within = |record: &SketchRecord| {
        RandomMapping::new(record).take_while(|index| *index < cells).collect::<Vec<_>>()
    };
    for (side, count) in sides.iter().zip([1, -1]) {
        for record in side {
            within(record).into_iter().for_each(|index| toggle(&mut coded[index], record, count));
        }
    }
    let mut pending: BTreeSet<usize> = (0..cells).collect();
    while let Some(index) = pending.pop_first() {
        if !coded[index].is_peelable() {
            continue;
        }
        let record = SketchRecord::decode_from_bytes(&coded[index].sum);
        let count = coded[index].count;
        for index in within(&record) {
            toggle(&mut coded[index], &record, -count);
            pending.insert(index);
        }
    }
    coded.iter().all(CodedSymbol::is_empty)
}

/// Adds a record to a cell, or removes it.
fn toggle(cell: &mut CodedSymbol<SketchRecord>, record: &SketchRecord, count: i64) {
    cell.sum.iter_mut().zip(record.0).for_each(|(sum, byte)| *sum ^= byte);
    cell.hash ^= record.hash_();
    cell.count += count;
}
