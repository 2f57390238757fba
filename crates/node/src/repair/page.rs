//! The wire encoding of a page of key states in an exchange. With small values, a third of a plain encoding
//! would be ring positions and repeated actor ids. A position is therefore omitted if it can be computed from
//! the key, and the page is compressed with LZ4.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::Partitioner;
use chinwag_protocol::codec;
use chinwag_storage::{BucketId, KeyState, StoreKey};
use lz4_flex::block::{compress_prepend_size, decompress, get_maximum_output_size, uncompressed_size};

use super::exchange::ExchangeError;

/// The maximum size of a page, before and after compression. Each coordinator limits the size of a key, but the
/// writes of up to 15 isolated coordinators can merge into one state.
pub(super) const PAGE_BYTES_LIMIT: usize = 256 << 20;

/// Keys with their states.
pub(super) type KeyStates = Vec<(StoreKey, Arc<KeyState>)>;

/// A key's bucket, its position (`None` if that is the MD5 hash of the key), the key, and its state.
type PageEntry = (BucketId, Option<u128>, Bytes, Arc<KeyState>);

fn md5(key: &[u8]) -> u128 {
    Partitioner::Md5.position(key).0
}

pub(super) fn pack(states: KeyStates) -> Result<Bytes, ExchangeError> {
    let entry = |(StoreKey { bucket, position, key }, state)| {
        (bucket, Some(position).filter(|&position| position != md5(&key)), key, state)
    };
    // A page ends with the key that fills it.
    let last_key = states.last().map(|(key, _)| key.key.clone()).unwrap_or_default();
    let bytes = codec::encode(&states.into_iter().map(entry).collect::<Vec<PageEntry>>());
    if get_maximum_output_size(bytes.len()) >= PAGE_BYTES_LIMIT {
        return Err(ExchangeError::KeyTooLarge { key: last_key, bytes: bytes.len() });
    }
    Ok(compress_prepend_size(&bytes).into())
}

pub(super) fn unpack(packed: &[u8]) -> Result<KeyStates, ExchangeError> {
    let sized = uncompressed_size(packed).ok().filter(|(size, _)| *size <= PAGE_BYTES_LIMIT);
    let bytes =
        sized.and_then(|(size, rest)| decompress(rest, size).ok()).ok_or(ExchangeError::MalformedPage)?;
    let state = |(bucket, position, key, state): PageEntry| {
        (StoreKey::new(bucket, position.unwrap_or_else(|| md5(&key)), key), state)
    };
    Ok(codec::decode::<Vec<PageEntry>>(&bytes)?.into_iter().map(state).collect())
}

/// Decodes the key states in a frame of an anti-entropy exchange. Returns `None` if the page is malformed.
pub fn decode_state_page(packed: &[u8]) -> Option<KeyStates> {
    unpack(packed).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_round_trips_and_malformed_pages_are_rejected() {
        let states: KeyStates = [md5(b"key"), 7]
            .map(|position| (StoreKey::new(BucketId(3), position, "key"), Arc::default()))
            .into();
        let packed = pack(states.clone()).unwrap();
        assert_eq!(unpack(&packed).unwrap(), states);
        assert!((0..packed.len()).all(|length| unpack(&packed[..length]).unwrap_err().is_protocol_error()));
        let too_long = u32::try_from(PAGE_BYTES_LIMIT + 1).unwrap().to_le_bytes();
        assert!(matches!(unpack(&[&too_long, &packed[4..]].concat()), Err(ExchangeError::MalformedPage)));
    }
}
