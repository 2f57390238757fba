//! Owns the reading of a step: what the other side answers to this side's offers, and what it offers in turn; refuses
//! to draw conclusions. Stored or received bits never panic here.
//!
//! ```text
//! step:   bit + 128 (the end, if any) | set of the answered offers | per answered offer, in order:
//!   hash     of this side's, and it differs:  0 list | 1 shape of both halves
//!   list     of this side's, and some of it is not held there alike:  set of those items
//! list:      count | if any: bit (0: narrow, 1: wide) | hashes
//! shape:     1 shape shape | 0 1 (empty) | 0 0 hash      nothing for a cell wholly below the start
//! ```

use super::bits::{BitReader, MalformedBits};
use super::lists::{EXACT_BITS, HashList, HashWidth};
use crate::interval::{POSITION_BITS, PrefixInterval};

/// Most differences one exchange reports.
pub const DIFFERENCES_MAX: usize = 16_384;
/// Most cells one step may offer.
pub(super) const OFFERS_MAX: usize = 1 << 18;
/// Bits of the salted hashes of the first cells: each may hide much.
const FIRST_HASH_BITS: u32 = 18;
/// Bits of the salted hashes of all other cells: one difference in 32,768 is missed at each level.
const CELL_HASH_BITS: u32 = 15;

/// Bits of the hashes of cells that `cell` is cut into, if `root` is all of the tree.
pub(super) fn hash_bits(cell: PrefixInterval, root: PrefixInterval, is_exact: bool) -> u32 {
    if is_exact {
        EXACT_BITS
    } else if cell == root {
        FIRST_HASH_BITS
    } else {
        CELL_HASH_BITS
    }
}

/// What this side put into its last step and the other side answers, if it finds a difference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum SentOffer {
    /// A cell's hash.
    Hash { cell: PrefixInterval },
    /// The hashes of everything in a cell, perhaps nothing; kept are the positions behind them.
    List { cell: PrefixInterval, positions: Vec<u128> },
}

/// What the other side put into its last step and this side answers: its offers as they are read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PeerOffer {
    /// The other side holds something in the cell that is not what this side holds: how the roots' 64 bits are told.
    Unequal {
        cell: PrefixInterval,
    },
    Hash {
        cell: PrefixInterval,
        hash: u64,
        bits: u32,
    },
    List {
        cell: PrefixInterval,
        list: HashList,
    },
}

impl PeerOffer {
    pub(super) const fn cell(&self) -> PrefixInterval {
        match self {
            Self::Unequal { cell } | Self::Hash { cell, .. } | Self::List { cell, .. } => *cell,
        }
    }
}

/// A step, read.
#[derive(Default, Debug)]
pub(super) struct DecodedTurn {
    /// The other side's offers, in the order of positions.
    pub(super) peer_offers: Vec<PeerOffer>,
    /// Positions of this side that the other side does not hold as they are here.
    pub(super) differing: Vec<u128>,
    /// From this position on, the other side has not looked.
    pub(super) end: Option<u128>,
}

/// Reads a step against the offers it answers, in an exchange over `root` from `start` on.
pub(super) fn decode_turn(
    packed: &[u8],
    offers: &[SentOffer],
    root: PrefixInterval,
    start: u128,
    is_exact: bool,
) -> Result<DecodedTurn, MalformedBits> {
    let mut decoder =
        TurnDecoder { bits: BitReader::new(packed), root, start, is_exact, decoded: DecodedTurn::default() };
    if decoder.bits.read_bit()? {
        decoder.decoded.end = Some(decoder.bits.read_bits(POSITION_BITS.into())?);
    }
    for index in decoder.bits.read_set(offers.len())? {
        decoder.read_response(&offers[index])?;
    }
    decoder.bits.finish()?;
    Ok(decoder.decoded)
}

struct TurnDecoder<'a> {
    bits: BitReader<'a>,
    root: PrefixInterval,
    start: u128,
    is_exact: bool,
    decoded: DecodedTurn,
}

impl TurnDecoder<'_> {
    fn read_response(&mut self, offer: &SentOffer) -> Result<(), MalformedBits> {
        match offer {
            SentOffer::Hash { cell } if self.bits.read_bit()? => {
                self.read_halves(*cell, hash_bits(*cell, self.root, self.is_exact))
            }
            SentOffer::Hash { cell } => {
                let list = self.read_list()?;
                self.claim(PeerOffer::List { cell: *cell, list })
            }
            SentOffer::List { positions, .. } => {
                let unmatched = self.bits.read_set(positions.len())?;
                self.decoded.differing.extend(unmatched.into_iter().filter_map(|index| positions.get(index)));
                Ok(())
            }
        }
    }

    fn read_shape(&mut self, cell: PrefixInterval, bits: u32) -> Result<(), MalformedBits> {
        if cell.last() < self.start {
            return Ok(());
        }
        if self.bits.read_bit()? {
            return self.read_halves(cell, bits);
        }
        if self.bits.read_bit()? {
            return self.claim(PeerOffer::List { cell, list: HashList::EMPTY });
        }
        let hash = self.bits.read_u64(bits)?;
        self.claim(PeerOffer::Hash { cell, hash, bits })
    }

    fn read_halves(&mut self, cell: PrefixInterval, bits: u32) -> Result<(), MalformedBits> {
        let (lower, upper) = cell.halves().ok_or(MalformedBits)?;
        self.read_shape(lower, bits)?;
        self.read_shape(upper, bits)
    }

    fn read_list(&mut self) -> Result<HashList, MalformedBits> {
        let count = self.bits.read_count()?;
        if count == 0 {
            return Ok(HashList::EMPTY);
        }
        let width = match self.bits.read_bit()? {
            _ if self.is_exact => HashWidth::Exact,
            true => HashWidth::Wide,
            false => HashWidth::Narrow,
        };
        let bits = width.bits(count);
        let hashes = (0..count).map(|_| self.bits.read_u64(bits)).collect::<Result<_, _>>()?;
        Ok(HashList { width, hashes })
    }

    fn claim(&mut self, claim: PeerOffer) -> Result<(), MalformedBits> {
        if self.decoded.peer_offers.len() == OFFERS_MAX {
            return Err(MalformedBits);
        }
        self.decoded.peer_offers.push(claim);
        Ok(())
    }
}
