//! Decodes the keys of a backup for a restore into a bucket that is in use. The client then writes the values as any client does.

use chinwag_protocol::bulk::{BulkResponse, DecodedKey, ExportedData, ExportedKey, SavedValue};
use chinwag_protocol::typed::Expiry;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{Content, KeyState, TypedKey};
use rand::RngExt;

use super::NodeService;
use super::bulk::{FIRST_EXPORTED_DOT, check_page_size, imported_state};
use crate::buckets::BucketKind;
use crate::key_location::KeyLocation;
use crate::typed;

impl NodeService {
    pub(super) async fn decode_keys(
        &self,
        bucket: &str,
        keys: Vec<ExportedKey>,
    ) -> Result<BulkResponse, ErrorResponse> {
        let view = self.peers.view();
        view.check_has_cluster()?;
        check_page_size(keys.len())?;
        // With a wrong clock, a value that has expired could replace one that has not.
        let now_ms = self.context.cluster_time.time_for_expiry_ms()?;
        let mut decoded = Vec::new();
        let decode = |ExportedKey { key, data }: &ExportedKey| {
            let location = view.locate(Some(bucket), key)?;
            decoded.push(match saved_value(data.clone(), location.bucket.kind, now_ms)? {
                None => DecodedKey::Skipped,
                Some(value) => match self.check_limits(&location, &value, now_ms) {
                    Ok(()) => DecodedKey::Value(value),
                    Err(error) => DecodedKey::Rejected(value, error.message),
                },
            });
            Ok::<_, ErrorResponse>(())
        };
        self.context.background.try_for_each(&keys, decode).await?;
        Ok(BulkResponse::Decoded { nonce: self.context.with_rng(|rng| rng.random()), keys: decoded })
    }

    /// Fails if the bucket would reject `value`. A list of typed operations would otherwise delete the key before it fails.
    fn check_limits(
        &self,
        location: &KeyLocation,
        value: &SavedValue,
        now_ms: u64,
    ) -> Result<(), ErrorResponse> {
        let node_limit = self.config.limits.value_bytes;
        match value {
            SavedValue::Siblings(values) => {
                location.check_siblings(&Vec::from_iter(values.iter().map(|(value, _)| value)), node_limit)
            }
            SavedValue::Lww(value, _) | SavedValue::Register(value) => {
                location.check_value(value, node_limit)
            }
            SavedValue::Typed(value, expiry) => {
                let operations = value.clone().into_assignment(*expiry);
                location.check_list(&operations, node_limit)?;
                let key = &mut TypedKey::at(&KeyState::default(), now_ms);
                let replies =
                    typed::apply(key, &location.bucket, location.value_limit(node_limit), operations).replies;
                replies
                    .into_iter()
                    .try_for_each(|reply| reply.map(drop))
                    .map_err(|error| ErrorResponse::invalid(error.to_string()))
            }
        }
    }
}

/// Returns the value that `data` has at `now_ms` in a bucket of `kind`. A register that expires has none, because its lease has ended.
fn saved_value(
    data: ExportedData,
    kind: BucketKind,
    now_ms: u64,
) -> Result<Option<SavedValue>, ErrorResponse> {
    let expiry = |time_ms: Option<u64>| time_ms.map_or(Expiry::Never, Expiry::AtMs);
    let state = match data {
        ExportedData::Register(saved) if kind.has_registers() => {
            return Ok(saved.expires_at_ms.is_none().then_some(SavedValue::Register(saved.value)));
        }
        data => imported_state(data, kind, FIRST_EXPORTED_DOT)?,
    };
    if kind.is_typed() {
        let key = TypedKey::at(&state, now_ms);
        return Ok(typed::value(&key).map(|value| SavedValue::Typed(value, expiry(key.expires_at_ms()))));
    }
    let mut values = state.distinct_siblings().filter_map(|sibling| {
        let expires_at_ms = if let Content::Expiring { expires_at_ms, .. } = sibling.content {
            Some(expires_at_ms)
        } else {
            None
        };
        Some((sibling.content.value_at(now_ms)?.clone(), expiry(expires_at_ms)))
    });
    Ok(if kind.has_siblings() {
        Some(Vec::from_iter(values)).filter(|values| !values.is_empty()).map(SavedValue::Siblings)
    } else {
        values.next().map(|(value, expiry)| SavedValue::Lww(value, expiry))
    })
}
