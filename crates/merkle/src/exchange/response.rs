//! Builds one message of an exchange, in response to the peer's last message.
//!
//! The peer has sent *offers*: hashes of its keys in certain intervals of positions, called *cells*. The
//! builder compares each offer with the local keys. It either splits a differing cell into smaller cells, or
//! *lists* it by sending one hash per *item* (the keys at one position). The parent module describes the
//! protocol.
//!
//! Some comparisons need the keys of a leaf that has not been scanned yet. The builder then notes the leaf in
//! the scan cache and returns nothing. The exchange runs the builder again after the scans.

use super::bits::BitWriter;
use super::lists::{HashList, HashWidth, ListDiff, compare, short_hash};
use super::offers::{DIFFERENCES_MAX, OFFERS_MAX, PeerOffer, SentOffer, hash_bits};
use super::scan_cache::{PositionDigest, ScanCache};
use crate::digest::{Digest, salted_hash};
use crate::entries::LEAF_KEYS_MAX;
use crate::interval::{POSITION_BITS, PrefixInterval};
use crate::wire::MESSAGE_BYTES_MAX;

/// The approximate number of intervals (cells) into which the first response splits the whole tree.
const FIRST_CELLS: u64 = 512;
/// The approximate number of parts into which a differing interval is split, unless it is the whole tree.
const FANOUT: u64 = 64;
/// The number of differing intervals up to which a response favours fewer messages over fewer bytes.
///
/// Up to this number, the response sends one hash per key for each differing interval of at most
/// `SMALL_KEYS_MAX` keys. Above it, the response splits those intervals once more, into parts of about
/// `FINE_KEYS` keys. That costs another message, but per-key hashes are then needed only for the parts that
/// differ.
const LISTED_AT_ONCE_MAX: usize = 24;
/// The maximum number of keys in each part, when a small interval is split once more to avoid sending a hash
/// for each of its keys. See `LISTED_AT_ONCE_MAX`.
const FINE_KEYS: u64 = 8;
/// The maximum number of local keys in a differing interval for which a response sends one hash per key. A
/// larger interval is split instead.
///
/// The value is higher than `LEAF_KEYS_MAX` on purpose. The interval is often one of the peer's leaves, so it
/// has up to `LEAF_KEYS_MAX` keys on the peer, and may have somewhat more locally. Splitting such an interval
/// once more would cost an extra message.
const SMALL_KEYS_MAX: u64 = LEAF_KEYS_MAX * 3 / 2;
/// The limits on the work for one message, and on the differences that one exchange reports.
///
/// The peer's message names intervals to compare, and the response handles them in position order. When it
/// reaches a limit, it leaves the remaining intervals to the next exchange. The first interval is always
/// handled.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExchangeLimits {
    /// The maximum number of differing positions that an exchange reports.
    pub(super) differences: usize,
    /// Once a response has this many bytes, it handles no more of the intervals that the peer asked to
    /// compare. The limit is checked between intervals, so a response may grow to twice this size.
    pub(super) turn_bytes: usize,
    /// Once this many local leaves have been examined for one response, the response handles no more of the
    /// intervals that the peer asked to compare. This limit bounds the scans that one message can cause.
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
    /// The position at which the exchange starts. Intervals that lie entirely below it are not compared.
    pub(super) start: u128,
    /// The number of keys that the peer has.
    pub(super) peer_count: u64,
    pub(super) is_exact: bool,
    pub(super) limits: ExchangeLimits,
}

/// An encoded response, and the differences found while building it.
pub(super) struct TurnResponse {
    pub(super) packed: Vec<u8>,
    /// The intervals that the response asks the peer to compare. If there are none, the exchange is finished.
    pub(super) offers: Vec<SentOffer>,
    /// The local positions that are missing or different on the peer.
    pub(super) found: Vec<u128>,
    /// The position from which the local side stopped comparing, because it reached a limit.
    pub(super) end: Option<u128>,
}

/// Compares the hashes in `peer_offers` with the local keys, in position order, and builds the response.
/// Returns `None` if some leaves must be scanned first; `scan_cache` then records which ones.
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
    /// The encoded responses to the peer's offers. `finish` puts the message's header before them.
    bits: BitWriter,
    /// Identifies the intervals that `bits` has a response for, by their indices in the peer's message. An
    /// interval in which nothing differs gets no response.
    responded: Vec<usize>,
    offers: Vec<SentOffer>,
    found: Vec<u128>,
    /// The number of differing positions found so far, on either side.
    differences: usize,
    leaves: LeafCounter,
    /// True if more than `LISTED_AT_ONCE_MAX` of the peer's hashes differ. To save bytes, the response then
    /// splits even a small interval, instead of sending a hash for each of its keys.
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
    /// Returns one flag for each of `peer_offers`: true if the peer's hash of the whole interval differs from
    /// the local hash. The flag is false for a list of per-key hashes, which `respond_to_list` compares
    /// later.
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
                    // If the local digest is unknown until a leaf is scanned, treat the interval as equal for
                    // now. `build_response` then discards this response, and is called again after the scan.
                    let digest = indexed.or_else(|| self.scan_cache.digest_of(*cell));
                    digest.is_some_and(|digest| digest.is_empty() || self.cell_hash(digest, *bits) != *hash)
                }
                PeerOffer::List { .. } => false,
            };
        }
        differing
    }

    /// Returns true if a limit has been reached, so that the response must stop before `cell`. Records the
    /// position at which it stops. No limit is reached before the first interval of a message, so every
    /// exchange makes progress.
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

    /// Encodes the response for the interval `cell`, whose hash differs from the peer's. If the interval has
    /// many local keys, splits it and sends a hash of each part. Otherwise sends one hash for each position
    /// that has keys.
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

    /// Compares the local keys in the interval `cell` with the peer's `list`, which has one hash per
    /// position. Records the local positions that are missing or different on the peer, and tells the peer
    /// which of its hashes have no local match.
    fn respond_to_list(&mut self, index: usize, cell: PrefixInterval, list: &HashList) {
        let Some(items) = self.items_up_to_limit(cell, list.hashes.len()) else { return };
        let mut diff = compare(&items, list, self.params.salt);
        self.limit(&mut diff);
        // A key with different records is unmatched on both sides. Take the maximum instead of the sum, so
        // that it counts once.
        self.differences += diff.local.len().max(diff.remote.len());
        self.found.append(&mut diff.local);
        if !diff.remote.is_empty() {
            self.responded.push(index);
            self.bits.put_set(&diff.remote, list.hashes.len());
        }
    }

    /// Returns the local items (one digest per position) in the interval `cell`, or `None` if scans are
    /// needed first. `listed` is the number of items that the peer has in the interval.
    ///
    /// If the local side has `n` items, at least `n - listed` of them differ from the peer's. The function
    /// stops reading leaves once that number would reach the limit on reported differences, or once it has
    /// examined too many leaves. It then records the position at which the next exchange must resume.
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
        // The comparison must wait for scans, but the local keys in excess of the peer's `listed` are certain
        // to differ. Count them now, so that no scans are requested for intervals that lie beyond the limit
        // on differences.
        self.differences +=
            usize::try_from(local_count.min(budget)).map_or(0, |count| count.saturating_sub(listed));
        None
    }

    /// Removes the positions that this exchange must not report from `diff.local`: those below the position
    /// at which the exchange started, and those beyond the maximum number of differences.
    fn limit(&mut self, diff: &mut ListDiff) {
        diff.local.retain(|position| *position >= self.params.start);
        let budget = self.params.limits.differences - self.differences;
        if let Some(first) = diff.local.get(budget) {
            self.end_at(*first);
            diff.local.truncate(budget);
        }
    }

    /// Halves `cell` recursively, until each part has at most `keys` keys or is a single leaf, and writes a
    /// hash of `bits` bits for each part to the response. Uses only the digests of leaves, so it needs no
    /// scan.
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

    /// Halves `cell` recursively, until each part has at most `keys` of the scanned `items`, and writes a
    /// hash of `bits` bits for each part to the response. The parts may be smaller than a leaf.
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
