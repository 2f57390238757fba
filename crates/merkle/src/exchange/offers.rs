//! Decodes one message (a *turn*) of an exchange: the peer's responses to the local offers, and its new
//! offers. An *offer* describes the sender's keys in an interval of positions (a *cell*), either as one hash
//! or as a list with one hash per position (an *item*). Malformed input never causes a panic.
//!
//! In this grammar, `0` and `1` are single bits. The *start* is the position at which the exchange began
//! comparing. The *end* is the position at which the sender stopped comparing, if it reached a limit on its
//! work. A *shape* describes how a cell is halved recursively, and gives the hash of each part.
//!
//! ```text
//! turn:   bit + 128 (the end, if any) | set of the offers with a response | per such offer, in order:
//!   local hash that differs:                        0 list | 1 shape of both halves
//!   local list with items missing or different:     set of those items
//! list:      count | if any: bit (0: narrow, 1: wide) | hashes
//! shape:     1 shape shape | 0 1 (empty) | 0 0 hash      nothing for a cell wholly below the start
//! ```

use super::bits::{BitReader, MalformedBits};
use super::lists::{EXACT_BITS, HashList, HashWidth};
use crate::interval::{POSITION_BITS, PrefixInterval};

/// The maximum number of differences that one exchange reports.
pub const DIFFERENCES_MAX: usize = 16_384;
/// The maximum number of intervals that one message may ask its receiver to compare.
pub(super) const OFFERS_MAX: usize = 1 << 18;
/// The width, in bits, of the hashes of the intervals into which an exchange first splits the whole tree. It
/// exceeds `CELL_HASH_BITS` because these intervals are large, so one collision can hide many differences.
const FIRST_HASH_BITS: u32 = 18;
/// The width, in bits, of the hash of an interval that results from any split but the first. If the
/// interval's keys differ between the replicas, the two hashes still collide with a probability of 1 in
/// 32,768.
const CELL_HASH_BITS: u32 = 15;

/// Returns the width, in bits, of the hashes that are sent for the parts of the interval `cell` when it is
/// split. `root` is the interval of the entire tree.
pub(super) fn hash_bits(cell: PrefixInterval, root: PrefixInterval, is_exact: bool) -> u32 {
    if is_exact {
        EXACT_BITS
    } else if cell == root {
        FIRST_HASH_BITS
    } else {
        CELL_HASH_BITS
    }
}

/// An interval of positions (`cell`) that the local side asked the peer to compare in its last message. The
/// peer responds only for the intervals in which it finds a difference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum SentOffer {
    /// The message had one hash for all keys in `cell`.
    Hash { cell: PrefixInterval },
    /// The message had one hash for each position in `cell` that has keys. `positions` holds those positions,
    /// possibly none, in the order of the hashes.
    List { cell: PrefixInterval, positions: Vec<u128> },
}

/// The peer's description of its keys in an interval of positions (`cell`), which the local side must compare
/// with its own keys. It is usually one hash of the whole interval, or a list with one hash per position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PeerOffer {
    /// The interval is already known to differ, and the peer has keys in it. No message encodes this variant:
    /// the responder creates it for the whole tree when the root hashes differ.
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

/// The decoded payload of a message.
#[derive(Default, Debug)]
pub(super) struct DecodedTurn {
    /// The intervals that the peer asks the local side to compare, with the peer's hashes, in position order.
    pub(super) peer_offers: Vec<PeerOffer>,
    /// The local positions that are missing or different on the peer.
    pub(super) differing: Vec<u128>,
    /// The position from which the peer stopped comparing, because it reached a limit.
    pub(super) end: Option<u128>,
}

/// Decodes the payload of a message from the peer. `offers` are the intervals that the previous local message
/// asked the peer to compare. `root` is the interval of the entire tree, and `start` is the position at which
/// the exchange begins.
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
