//! The bit-level encoding of an exchange message's payload: numbers, hashes and sets of indices.
//!
//! Bytes are filled, and values are written, least significant bit first. A count is written as the Elias
//! gamma code of the count plus one.

/// The stream ended early, or contains an invalid number or index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MalformedBits;

#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    /// The number of bits used in the last byte; 0 if that byte is full or there is none.
    used: u32,
}

impl BitWriter {
    /// Appends the lowest `bits` of `value`.
    pub(super) fn put(&mut self, mut value: u128, mut bits: u32) {
        while bits > 0 {
            if self.used == 0 {
                self.bytes.push(0);
            }
            let width = (8 - self.used).min(bits);
            let [low, ..] = value.to_le_bytes();
            let piece = low & (u8::MAX >> (8 - width));
            if let Some(last) = self.bytes.last_mut() {
                *last |= piece << self.used;
            }
            self.used = (self.used + width) % 8;
            value >>= width;
            bits -= width;
        }
    }

    pub(super) fn put_bit(&mut self, bit: bool) {
        self.put(u128::from(bit), 1);
    }

    pub(super) fn put_count(&mut self, count: usize) {
        let value = count as u128 + 1;
        let digits = value.ilog2();
        self.put(0, digits);
        self.put_bit(true);
        self.put(value, digits);
    }

    /// Appends a set of ascending indices below `bound`. The set is written as a bitmap or as the gaps
    /// between consecutive indices, whichever is shorter.
    pub(super) fn put_set(&mut self, set: &[usize], bound: usize) {
        if bound == 0 {
            return;
        }
        let as_gaps = count_bits(set.len()) + gaps(set).map(count_bits).sum::<usize>() < bound;
        self.put_bit(as_gaps);
        if as_gaps {
            self.put_count(set.len());
            gaps(set).for_each(|gap| self.put_count(gap));
        } else {
            let mut wanted = set.iter().peekable();
            (0..bound).for_each(|index| self.put_bit(wanted.next_if_eq(&&index).is_some()));
        }
    }

    /// Appends all bits of another writer.
    pub(super) fn append(&mut self, other: &Self) {
        let Some((last, full)) = other.bytes.split_last() else { return };
        full.iter().for_each(|byte| self.put(u128::from(*byte), 8));
        self.put(u128::from(*last), if other.used == 0 { 8 } else { other.used });
    }

    /// Returns the number of bytes written so far.
    pub(super) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// Returns the number of indices skipped before each index. The indices must be strictly ascending.
fn gaps(set: &[usize]) -> impl Iterator<Item = usize> + '_ {
    set.iter().scan(0, |next, index| {
        let gap = index - *next;
        *next = index + 1;
        Some(gap)
    })
}

/// Returns the number of bits that [`BitWriter::put_count`] writes for `count`.
const fn count_bits(count: usize) -> usize {
    2 * (count as u128 + 1).ilog2() as usize + 1
}

pub(super) struct BitReader<'a> {
    /// The bytes that are not yet fully read.
    bytes: &'a [u8],
    /// The number of bits already read from the first byte; below 8.
    bit_offset: u32,
}

impl<'a> BitReader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, bit_offset: 0 }
    }

    /// Reads `bits` bits, 128 at most.
    pub(super) fn read_bits(&mut self, bits: u32) -> Result<u128, MalformedBits> {
        let mut value = 0;
        let mut filled = 0;
        while filled < bits {
            let (byte, rest) = self.bytes.split_first().ok_or(MalformedBits)?;
            let piece = (8 - self.bit_offset).min(bits - filled);
            let read = (byte >> self.bit_offset) & (u8::MAX >> (8 - piece));
            value |= u128::from(read) << filled;
            filled += piece;
            self.bit_offset += piece;
            if self.bit_offset == 8 {
                (self.bytes, self.bit_offset) = (rest, 0);
            }
        }
        Ok(value)
    }

    /// Reads `bits` bits, 64 at most.
    pub(super) fn read_u64(&mut self, bits: u32) -> Result<u64, MalformedBits> {
        u64::try_from(self.read_bits(bits)?).or(Err(MalformedBits))
    }

    pub(super) fn read_bit(&mut self) -> Result<bool, MalformedBits> {
        Ok(self.read_bits(1)? == 1)
    }

    pub(super) fn read_count(&mut self) -> Result<usize, MalformedBits> {
        let mut digits = 0;
        while !self.read_bit()? {
            digits += 1;
            if digits >= 32 {
                return Err(MalformedBits);
            }
        }
        let value = (1 << digits) | self.read_bits(digits)?;
        usize::try_from(value - 1).or(Err(MalformedBits))
    }

    pub(super) fn read_set(&mut self, bound: usize) -> Result<Vec<usize>, MalformedBits> {
        let mut set = Vec::new();
        if bound == 0 {
            return Ok(set);
        }
        if self.read_bit()? {
            let mut next = 0;
            for _ in 0..self.read_count()? {
                let index = next + self.read_count()?;
                if index >= bound {
                    return Err(MalformedBits);
                }
                set.push(index);
                next = index + 1;
            }
        } else {
            for index in 0..bound {
                if self.read_bit()? {
                    set.push(index);
                }
            }
        }
        Ok(set)
    }

    /// Checks that only the padding bits of the last byte remain, and that they are zero.
    pub(super) fn finish(mut self) -> Result<(), MalformedBits> {
        if self.bit_offset > 0 && self.read_bits(8 - self.bit_offset)? != 0 || !self.bytes.is_empty() {
            Err(MalformedBits)
        } else {
            Ok(())
        }
    }
}
