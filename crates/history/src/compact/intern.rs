//! A string interner: stores each distinct byte string once and numbers them in order of insertion. Strings
//! are never removed, and there can be at most 2^32 - 1 of them.

use std::hash::{DefaultHasher, Hasher as _};

/// The number that means "no string".
pub(crate) const NONE: u32 = u32::MAX;

/// The maximum load factor of the hash table, in percent.
const LOAD_PERCENT_MAX: usize = 70;

/// The number of strings that share a base offset. A block is smaller than 4 GiB, because a line of a history
/// file has at most 16 MiB.
const BLOCK_LEN: usize = 128;

/// A set of distinct byte strings, numbered from 0.
#[derive(Debug, Default)]
pub(crate) struct StringInterner {
    bytes: Vec<u8>,
    /// The end offset of each string, relative to the start of its block.
    ends: Vec<u32>,
    /// The offset in `bytes` of each block of [`BLOCK_LEN`] strings.
    blocks: Vec<usize>,
    /// An open-addressing hash table of string numbers. [`NONE`] marks an empty slot.
    table: Vec<u32>,
}

impl StringInterner {
    /// Returns the number of a byte string, and inserts the string if it is new.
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

    /// Returns the byte string for a number that [`intern`](Self::intern) returned.
    pub(crate) fn get(&self, number: u32) -> &[u8] {
        let number = number as usize;
        let begin = self.blocks[number / BLOCK_LEN];
        let start = if number.is_multiple_of(BLOCK_LEN) { 0 } else { self.ends[number - 1] };
        &self.bytes[begin + start as usize..begin + self.ends[number] as usize]
    }

    /// Returns the number of strings.
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Frees the hash table. [`intern`](Self::intern) must not be called afterwards.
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

    /// Returns the table slot that holds the string, or the empty slot where it would be inserted.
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
