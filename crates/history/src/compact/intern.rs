//! Byte strings by number: each distinct one is kept once, in the order of first sight. It forgets nothing and refuses
//! more than 2^32 - 1 of them.

use std::hash::{DefaultHasher, Hasher as _};

/// Stands for no byte string.
pub(crate) const NONE: u32 = u32::MAX;

/// The table of a set of numbers is kept at most this full, in percent.
const LOAD_PERCENT_MAX: usize = 70;

/// So many byte strings share a beginning from which their ends are counted: together they take less than 4 GiB, as a
/// line of a file has at most 16 MiB.
const BLOCK_LEN: usize = 128;

/// Distinct byte strings, numbered from 0.
#[derive(Debug, Default)]
pub(crate) struct StringInterner {
    bytes: Vec<u8>,
    /// Where each ends in `bytes`, counted from where its block begins.
    ends: Vec<u32>,
    /// Where each block of [`BLOCK_LEN`] begins in `bytes`.
    blocks: Vec<usize>,
    /// Open addressing over numbers; [`NONE`] is an empty place.
    table: Vec<u32>,
}

impl StringInterner {
    /// The number of a byte string, new or known.
    pub(crate) fn intern(&mut self, text: &[u8]) -> u32 {
        if (self.ends.len() + 1) * 100 > self.table.len() * LOAD_PERCENT_MAX {
            self.grow();
        }
        let slot = self.find_slot(text);
        if self.table[slot] == NONE {
            let number = u32::try_from(self.ends.len()).expect("a history has fewer than 2^32 names");
            if self.ends.len().is_multiple_of(BLOCK_LEN) {
                self.blocks.push(self.bytes.len());
            }
            self.bytes.extend_from_slice(text);
            let begin = self.blocks.last().copied().unwrap_or(0);
            let end = u32::try_from(self.bytes.len() - begin).expect("a block holds less than 4 GiB");
            self.ends.push(end);
            self.table[slot] = number;
        }
        self.table[slot]
    }

    /// The byte string of a number that [`intern`](Self::intern) gave.
    pub(crate) fn get(&self, number: u32) -> &[u8] {
        let number = number as usize;
        let begin = self.blocks[number / BLOCK_LEN];
        let start = if number.is_multiple_of(BLOCK_LEN) { 0 } else { self.ends[number - 1] };
        &self.bytes[begin + start as usize..begin + self.ends[number] as usize]
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Gives back the memory that only [`intern`](Self::intern) needs; it must not be called again.
    pub(crate) fn seal(&mut self) {
        self.table = Vec::new();
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
    }

    fn grow(&mut self) {
        let capacity = (self.table.len() * 2).max(16);
        self.table = vec![NONE; capacity];
        for number in 0..u32::try_from(self.ends.len()).expect("numbers are 32 bits wide") {
            let slot = self.find_slot(self.get(number));
            self.table[slot] = number;
        }
    }

    /// Where the byte string is in the table, or where it belongs.
    fn find_slot(&self, text: &[u8]) -> usize {
        let mut hasher = DefaultHasher::new();
        hasher.write(text);
        let mask = self.table.len() - 1;
        #[expect(clippy::cast_possible_truncation, reason = "the mask takes the low bits anyway")]
        let mut slot = hasher.finish() as usize & mask;
        while self.table[slot] != NONE && self.get(self.table[slot]) != text {
            slot = (slot + 1) & mask;
        }
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::StringInterner;
    use proptest::prelude::{any, prop, proptest};

    proptest! {
        #[test]
        fn interning_is_a_bijection(
            texts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3), 0..400)
        ) {
            let mut interner = StringInterner::default();
            let numbers: Vec<u32> = texts.iter().map(|text| interner.intern(text)).collect();
            for (text, &number) in texts.iter().zip(&numbers) {
                assert_eq!(interner.get(number), text.as_slice());
                assert_eq!(interner.intern(text), number);
            }
            let mut distinct = texts;
            distinct.sort();
            distinct.dedup();
            assert_eq!(interner.len(), distinct.len());
        }
    }
}
