//! The wire encoding of a page of key states in an exchange. With small values, a third of a plain encoding
//! would be ring positions and repeated actor ids. A position is therefore omitted if it can be computed from
//! the key, and the page is compressed with LZ4.
//!
//! If the page [omits values](StateBytes::omit_seen), a second list follows its entries, and names those versions.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::Partitioner;
use chinwag_protocol::codec::{self, DecodeError};
use chinwag_storage::{BucketId, DotSet, IncomingState, KeyState, OmittedVersion, StateBytes, StoreKey};
use lz4_flex::block::{compress_prepend_size, decompress, get_maximum_output_size, uncompressed_size};
use serde::Serialize;

use super::exchange::ExchangeError;

/// The maximum size of a page, before and after compression. Each coordinator limits the size of a key, but the
/// writes of up to 15 isolated coordinators can merge into one state.
pub(super) const PAGE_BYTES_LIMIT: usize = 256 << 20;
/// The most bytes of an entry besides its key and its state.
const ENTRY_HEADER_BYTES: usize = 32;

/// One key of a page that is being sent.
#[derive(Debug)]
pub(super) struct OutgoingState {
    pub(super) key: StoreKey,
    /// The state, without the `omitted` versions.
    pub(super) state: StateBytes,
    omitted: Vec<OmittedVersion>,
}

impl OutgoingState {
    /// Omits the values whose dots are in `seen`.
    pub(super) fn new(key: StoreKey, mut state: StateBytes, seen: &DotSet) -> Self {
        Self { omitted: state.omit_seen(seen), key, state }
    }
}

/// A key's bucket, its position (`None` if that is the MD5 hash of the key), the key, and its state.
type PageEntry = (BucketId, Option<u128>, Bytes, Arc<KeyState>);

/// The versions that are omitted from some entries, each list with the index of its entry.
type Omissions = Vec<(usize, Vec<OmittedVersion>)>;

fn md5(key: &[u8]) -> u128 {
    Partitioner::Md5.position(key).0
}

/// Returns the approximate size of a page with `states`, in bytes.
pub(super) fn weight<'a>(states: impl Iterator<Item = (&'a StoreKey, &'a StateBytes)>) -> usize {
    states.map(|(key, state)| ENTRY_HEADER_BYTES + key.key.len() + state.as_bytes().len()).sum()
}

/// Encodes `states` as a list of [`PageEntry`], without decoding them.
pub(super) fn pack(states: &[OutgoingState]) -> Result<Bytes, ExchangeError> {
    let mut bytes = Vec::with_capacity(weight(states.iter().map(|it| (&it.key, &it.state))));
    bytes = codec::encode_append(&states.len(), bytes);
    let mut omissions = Vec::new();
    for (index, OutgoingState { key: StoreKey { bucket, position, key }, state, omitted }) in
        states.iter().enumerate()
    {
        append(&mut bytes, &(bucket, Some(*position).filter(|&position| position != md5(key)), key));
        bytes.extend_from_slice(state.as_bytes());
        omissions.extend((!omitted.is_empty()).then_some((index, omitted)));
    }
    if !omissions.is_empty() {
        append(&mut bytes, &omissions);
    }
    if get_maximum_output_size(bytes.len()) >= PAGE_BYTES_LIMIT {
        // A page ends with the key that fills it.
        let key = states.last().map(|last| last.key.key.clone()).unwrap_or_default();
        return Err(ExchangeError::KeyTooLarge { key, bytes: bytes.len() });
    }
    Ok(compress_prepend_size(&bytes).into())
}

fn append(bytes: &mut Vec<u8>, value: &impl Serialize) {
    postcard::to_extend(value, bytes).expect("the parts of a page always serialize");
}

/// Returns the size that a page has without compression, according to its first bytes.
pub(super) fn unpacked_len(packed: &[u8]) -> usize {
    uncompressed_size(packed).map_or(0, |(size, _)| size)
}

pub(super) fn unpack(packed: &[u8]) -> Result<Vec<IncomingState>, ExchangeError> {
    let sized = uncompressed_size(packed).ok().filter(|(size, _)| *size <= PAGE_BYTES_LIMIT);
    let bytes =
        sized.and_then(|(size, rest)| decompress(rest, size).ok()).ok_or(ExchangeError::MalformedPage)?;
    let (entries, omissions): (Vec<PageEntry>, Omissions) = match codec::decode(&bytes) {
        Err(DecodeError::Trailing(_)) => codec::decode(&bytes)?,
        entries => (entries?, Omissions::new()),
    };
    let incoming = |(bucket, position, key, state): PageEntry| {
        IncomingState::new(StoreKey::new(bucket, position.unwrap_or_else(|| md5(&key)), key), state)
    };
    let mut states = Vec::from_iter(entries.into_iter().map(incoming));
    for (index, omitted) in omissions {
        states.get_mut(index).ok_or(ExchangeError::MalformedPage)?.omitted = omitted;
    }
    Ok(states)
}

/// Decodes the key states in a frame of an anti-entropy exchange, without the values that the sender has omitted. Returns
/// `None` if the page is malformed.
pub fn decode_state_page(packed: &[u8]) -> Option<Vec<(StoreKey, Arc<KeyState>)>> {
    Some(unpack(packed).ok()?.into_iter().map(|incoming| (incoming.key, incoming.state)).collect())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use chinwag_storage::{Actor, Content, Dot};

    use super::*;

    fn pack_states(states: &[(StoreKey, Arc<KeyState>)], seen: &DotSet) -> Bytes {
        let outgoing =
            states.iter().map(|(key, state)| OutgoingState::new(key.clone(), StateBytes::new(state), seen));
        pack(&Vec::from_iter(outgoing)).unwrap()
    }

    #[test]
    fn page_round_trips_and_malformed_pages_are_rejected() {
        let states: Vec<_> = [md5(b"key"), 7]
            .map(|position| (StoreKey::new(BucketId(3), position, "key"), Arc::default()))
            .into();
        let packed = pack_states(&states, &DotSet::EMPTY);
        assert_eq!(decode_state_page(&packed), Some(states));
        assert!((0..packed.len()).all(|length| unpack(&packed[..length]).unwrap_err().is_protocol_error()));
        let too_long = u32::try_from(PAGE_BYTES_LIMIT + 1).unwrap().to_le_bytes();
        assert_matches!(unpack(&[&too_long, &packed[4..]].concat()), Err(ExchangeError::MalformedPage));
    }

    #[test]
    fn page_names_the_versions_whose_values_it_omits() {
        let dots = [1, 2].map(|seq| Dot::new(Actor(9), seq));
        let entry = |dot: Dot| {
            let mut state = KeyState::default();
            state.put(&DotSet::EMPTY, dot, Content::Value(vec![7; 100].into()), 0);
            (StoreKey::new(BucketId(3), dot.seq.into(), "key"), Arc::new(state))
        };
        let page = unpack(&pack_states(&dots.map(entry), &DotSet::from_iter([dots[1]]))).unwrap();
        let sizes = page.iter().map(|incoming| (incoming.state.value_bytes(), incoming.omitted.len()));
        assert_eq!(Vec::from_iter(sizes), [(100, 0), (0, 1)]);
    }
}
