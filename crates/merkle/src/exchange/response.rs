//! Builds one turn of an exchange: finds which of the peer's cells differ, and splits or lists each of them.
//! If a leaf must be scanned first, the builder records the leaf, and is run again after the scan.

use super::bits::BitWriter;
use super::lists::{HashList, HashWidth, ListDiff, compare, short_hash};
use super::offers::{DIFFERENCES_MAX, OFFERS_MAX, PeerOffer, SentOffer, hash_bits};
use super::scan_cache::{PositionDigest, ScanCache};
use crate::digest::{Digest, salted_hash};
use crate::entries::LEAF_KEYS_MAX;
use crate::interval::{POSITION_BITS, PrefixInterval};
use crate::wire::MESSAGE_BYTES_MAX;

/// The approximate number of cells into which the first response splits the tree.
const FIRST_CELLS: u64 = 512;
/// The approximate number of cells into which later responses split a differing cell.
const FANOUT: u64 = 64;
/// With at most this many differing cells, small cells are listed immediately, which saves a round trip. With
/// more, they are split further first, which saves bytes.
const LISTED_AT_ONCE_MAX: usize = 24;
/// The number of keys in the finest cells.
const FINE_KEYS: u64 = 8;
/// The maximum number of keys in a small cell. One of the peer's leaves may contain this many local keys, and
/// splitting it into leaves again would cost a turn.
const SMALL_KEYS_MAX: u64 = LEAF_KEYS_MAX * 3 / 2;
/// The limits on one message, and on the differences that one exchange reports. The first cell of a message
/// is always handled; the limits apply to later cells.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExchangeLimits {
    /// The maximum number of differing items sent or reported.
    pub(super) differences: usize,
    /// The message size after which no further cell is handled. One cell's response adds at most as many
    /// bytes again.
    pub(super) turn_bytes: usize,
    /// The number of examined leaves after which no further cell is handled.
    pub(super) turn_leaves: usize,
}

impl ExchangeLimits {
    pub(super) const DEFAULT: Self =
        Self { differences: DIFFERENCES_MAX, turn_bytes: MESSAGE_BYTES_MAX / 2, turn_leaves: 16_384 };
}

/// The parameters of an exchange, including those learned from the peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExchangeParams {
    pub(super) salt: u64,
    /// Cells entirely below this position are excluded from the exchange.
    pub(super) start: u128,
    /// The number of keys that the peer has.
    pub(super) peer_count: u64,
    pub(super) is_exact: bool,
    pub(super) limits: ExchangeLimits,
}

/// An encoded turn, and the differences found while building it.
pub(super) struct TurnResponse {
    pub(super) packed: Vec<u8>,
    /// The offers in the turn. If there are none, the exchange is finished.
    pub(super) offers: Vec<SentOffer>,
    /// The local positions that are missing or different on the peer.
    pub(super) found: Vec<u128>,
    /// The position from which the local side stopped comparing, because it reached a limit.
    pub(super) end: Option<u128>,
}

/// Builds the response to the peer's offers, in position order. Returns `None` if `scan_cache` needs scans
/// first.
pub(super) fn build_response(
    peer_offers: &[PeerOffer],
    params: ExchangeParams,
    scan_cache: &mut ScanCache,
) -> Option<TurnResponse> {
    let mut writer = ResponseWriter {
        params,
        scan_cache,
        bits: BitWriter::default(),
        responded: Vec::new(),
        offers: Vec::new(),
        found: Vec::new(),
        differences: 0,
        leaves: LeafCounter::default(),
        fine: false,
        end: None,
    };
    let differing = writer.differing_cells(peer_offers);
    writer.fine = differing.iter().filter(|differs| **differs).count() > LISTED_AT_ONCE_MAX;
    writer.leaves = LeafCounter::default();
    for (index, offer) in peer_offers.iter().enumerate() {
        if writer.is_full(offer.cell()) {
            break;
        }
        writer.respond(index, offer, differing[index]);
    }
    if writer.scan_cache.is_waiting() { None } else { Some(writer.finish(peer_offers.len())) }
}

struct ResponseWriter<'a> {
    params: ExchangeParams,
    scan_cache: &'a mut ScanCache,
    /// The responses to the offers, without the header that precedes them in the turn.
    bits: BitWriter,
    /// The indices of the peer's offers that have a response.
    responded: Vec<usize>,
    offers: Vec<SentOffer>,
    found: Vec<u128>,
    /// The number of differing items found so far, on either side.
    differences: usize,
    leaves: LeafCounter,
    /// True if small cells are split further before they are listed.
    fine: bool,
    end: Option<u128>,
}

/// Counts the distinct leaves visited by a traversal in position order.
#[derive(Default)]
struct LeafCounter {
    count: usize,
    last: Option<u128>,
}

impl LeafCounter {
    fn touch(&mut self, first: u128) {
        self.count += usize::from(self.last.replace(first) != Some(first));
    }
}

impl ResponseWriter<'_> {
    /// Returns, for each of the peer's offers, whether it is a hash that differs from the local one.
    fn differing_cells(&mut self, peer_offers: &[PeerOffer]) -> Vec<bool> {
        let mut differing = vec![false; peer_offers.len()];
        for (offer, differs) in peer_offers.iter().zip(&mut differing) {
            if self.leaves.count > self.params.limits.turn_leaves {
                self.end = Some(offer.cell().first());
                break;
            }
            *differs = match offer {
                PeerOffer::Unequal { .. } => true,
                PeerOffer::Hash { cell, hash, bits } => {
                    let indexed = self.scan_cache.leaf_index().digest_of(*cell);
                    if indexed.is_none() {
                        self.touch_leaf_around(*cell);
                    }
                    // Treat a digest that needs a scan as equal for now; the offers are processed again after
                    // the scan.
                    let digest = indexed.or_else(|| self.scan_cache.digest_of(*cell));
                    digest.is_some_and(|digest| digest.is_empty() || self.cell_hash(digest, *bits) != *hash)
                }
                PeerOffer::List { .. } => false,
            };
        }
        differing
    }

    /// Returns true if the turn must end before `cell`, and records the end if a limit is reached. The first
    /// cell always fits, so every exchange makes progress.
    fn is_full(&mut self, cell: PrefixInterval) -> bool {
        let full = self.bits.len() >= self.params.limits.turn_bytes
            || self.leaves.count >= self.params.limits.turn_leaves
            || self.offers.len() >= OFFERS_MAX / 2
            || self.differences >= self.params.limits.differences;
        if full {
            self.end_at(cell.first());
        }
        self.end.is_some_and(|end| end <= cell.first())
    }

    fn respond(&mut self, index: usize, offer: &PeerOffer, differs: bool) {
        match offer {
            PeerOffer::Unequal { cell } | PeerOffer::Hash { cell, .. } => {
                if differs {
                    self.responded.push(index);
                    self.respond_to_cell(*cell);
                }
            }
            PeerOffer::List { cell, list: listed } => self.respond_to_list(index, *cell, listed),
        }
    }

    /// Responds to a differing cell by splitting it or listing its items.
    fn respond_to_cell(&mut self, cell: PrefixInterval) {
        let digest = self.scan_cache.leaf_index().digest_of(cell);
        if let Some(digest) = digest
            && digest.count > SMALL_KEYS_MAX
            && !self.is_leaf(cell)
        {
            let root = self.scan_cache.leaf_index().interval();
            let cells = if cell == root { FIRST_CELLS } else { FANOUT };
            self.bits.put_bit(true);
            self.put_halves_of_leaves(
                cell,
                (digest.count / cells).max(LEAF_KEYS_MAX),
                hash_bits(cell, root, self.params.is_exact),
            );
            return;
        }
        self.touch_leaf_around(cell);
        let Some(items) = self.scan_cache.items_of(cell) else { return };
        let count = items.len() as u64;
        let listed_max = if self.fine && digest.is_some() { FINE_KEYS } else { SMALL_KEYS_MAX };
        if count > listed_max {
            let keys = if self.fine { FINE_KEYS } else { LEAF_KEYS_MAX };
            self.bits.put_bit(true);
            let bits = hash_bits(cell, self.scan_cache.leaf_index().interval(), self.params.is_exact);
            self.put_halves_of_items(cell, &items, keys.max(count / FANOUT), bits);
        } else {
            self.bits.put_bit(false);
            self.put_list(cell, &items);
        }
    }

    /// Compares the peer's list with the local items. Records the local items that the peer lacks, and tells
    /// the peer which of its items are missing locally.
    fn respond_to_list(&mut self, index: usize, cell: PrefixInterval, list: &HashList) {
        let Some(items) = self.items_up_to_limit(cell, list.hashes.len()) else { return };
        let mut diff = compare(&items, list, self.params.salt);
        self.limit(&mut diff);
        // A changed record is one item on each side, so count it once.
        self.differences += diff.local.len().max(diff.remote.len());
        self.found.append(&mut diff.local);
        if !diff.remote.is_empty() {
            self.responded.push(index);
            self.bits.put_set(&diff.remote, list.hashes.len());
        }
    }

    /// Returns the local items in a cell for which the peer listed `listed` items, or `None` if scans are
    /// needed. Local items beyond that count must differ, so leaves beyond the limit on reported differences
    /// are not read.
    fn items_up_to_limit(&mut self, cell: PrefixInterval, listed: usize) -> Option<Vec<PositionDigest>> {
        let budget = (self.params.limits.differences - self.differences + listed) as u64;
        let mut items = Vec::new();
        let mut local_count = 0_u64;
        let mut complete = true;
        let leaves = self.scan_cache.leaves_of(cell);
        for leaf in leaves.iter().filter(|leaf| leaf.interval.last() >= self.params.start) {
            if local_count >= budget || self.leaves.count > self.params.limits.turn_leaves {
                self.end_at(leaf.interval.first());
                break;
            }
            self.leaves.touch(leaf.interval.first());
            local_count =
                local_count.saturating_add(if leaf.interval.is_point() { 1 } else { leaf.digest.count });
            match self.scan_cache.items_of_leaf(leaf, cell) {
                Some(more) => items.extend_from_slice(more),
                None => complete = false,
            }
        }
        if complete {
            return Some(items);
        }
        // The comparison must wait for scans, so count the differences that are already certain.
        self.differences +=
            usize::try_from(local_count.min(budget)).map_or(0, |count| count.saturating_sub(listed));
        None
    }

    /// Drops positions below the start, and positions beyond the limit on reported differences.
    fn limit(&mut self, diff: &mut ListDiff) {
        diff.local.retain(|position| *position >= self.params.start);
        let budget = self.params.limits.differences - self.differences;
        if let Some(first) = diff.local.get(budget) {
            self.end_at(*first);
            diff.local.truncate(budget);
        }
    }

    fn put_halves_of_leaves(&mut self, cell: PrefixInterval, keys: u64, bits: u32) {
        let Some((lower, upper)) = cell.halves() else { return };
        for half in [lower, upper] {
            if half.last() < self.params.start {
                continue;
            }
            let digest = self.scan_cache.leaf_index().digest_of(half).unwrap_or_default();
            if digest.count > keys && !self.is_leaf(half) {
                self.bits.put_bit(true);
                self.put_halves_of_leaves(half, keys, bits);
            } else {
                self.put_cell(half, digest, bits);
            }
        }
    }

    fn put_halves_of_items(&mut self, cell: PrefixInterval, items: &[PositionDigest], keys: u64, bits: u32) {
        let Some((lower, upper)) = cell.halves() else { return };
        let middle = items.partition_point(|item| item.position < upper.first());
        let (low_items, high_items) = items.split_at(middle);
        for (half, items) in [(lower, low_items), (upper, high_items)] {
            if half.last() < self.params.start {
                continue;
            }
            if items.len() as u64 > keys {
                self.bits.put_bit(true);
                self.put_halves_of_items(half, items, keys, bits);
            } else {
                self.put_cell(half, items.iter().map(|item| item.digest).sum(), bits);
            }
        }
    }

    fn put_cell(&mut self, cell: PrefixInterval, digest: Digest, bits: u32) {
        self.bits.put_bit(false);
        self.bits.put_bit(digest.is_empty());
        if digest.is_empty() {
            self.offers.push(SentOffer::List { cell, positions: Vec::new() });
        } else {
            self.bits.put(self.cell_hash(digest, bits).into(), bits);
            self.offers.push(SentOffer::Hash { cell });
        }
    }

    fn put_list(&mut self, cell: PrefixInterval, items: &[PositionDigest]) {
        self.bits.put_count(items.len());
        if !items.is_empty() {
            let local_count = self.scan_cache.leaf_index().total().count;
            let width = if self.params.is_exact {
                HashWidth::Exact
            } else {
                HashWidth::choose(local_count, self.params.peer_count)
            };
            self.bits.put_bit(width == HashWidth::Wide);
            let salt = self.params.salt;
            let bits = width.bits(items.len());
            items.iter().for_each(|item| self.bits.put(short_hash(item, salt, bits).into(), bits));
        }
        let positions = items.iter().map(|item| item.position).collect();
        self.offers.push(SentOffer::List { cell, positions });
    }

    fn end_at(&mut self, position: u128) {
        self.end = Some(self.end.map_or(position, |end| end.min(position)));
    }

    fn touch_leaf_around(&mut self, cell: PrefixInterval) {
        if let Some(leaf) = self.scan_cache.leaf_index().leaf_at(cell.first()) {
            self.leaves.touch(leaf.interval.first());
        }
    }

    fn cell_hash(&self, digest: Digest, bits: u32) -> u64 {
        salted_hash(&digest, self.params.salt) & (u64::MAX >> (64 - bits))
    }

    fn is_leaf(&self, cell: PrefixInterval) -> bool {
        self.scan_cache.leaf_index().leaf_at(cell.first()).is_some_and(|leaf| leaf.interval == cell)
    }

    fn finish(self, peer_offers: usize) -> TurnResponse {
        let mut bits = BitWriter::default();
        bits.put_bit(self.end.is_some());
        if let Some(end) = self.end {
            bits.put(end, POSITION_BITS.into());
        }
        bits.put_set(&self.responded, peer_offers);
        bits.append(&self.bits);
        TurnResponse { packed: bits.into_bytes(), offers: self.offers, found: self.found, end: self.end }
    }
}
