//! The interpreter of operations: their type checks, conditions, limits and replies. This module does no IO.
//!
//! Operations run on a [`TypedKey`], which has the rules for concurrent operations in a typed bucket. The value of a register or
//! of a last-writer-wins key is [copied](string_key) into such a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_protocol::typed::{
    Comparison, Expiry, ExpiryCondition, REPLY_BYTES_MAX, SetOptions, Ttl, TypedError, TypedOp, TypedReply,
    TypedResult, TypedValue, ValueType,
};
use chinwag_protocol::wire::VALUE_BYTES_LIMIT;
use chinwag_storage::{EntryName, KeyState, TypedKey};

use crate::buckets::{Bucket, default_expiry, siblings_limit};

/// An upper bound on the stored size of an entry without its name and value: its dot, times and lengths.
const ENTRY_OVERHEAD_BYTES: usize = 48;
/// A key whose expired entries exceed this size is not created again until they are reclaimed or deleted.
const EXPIRED_BYTES_MAX: usize = 2 * VALUE_BYTES_LIMIT;
/// The total size of the values that the appends of one list may create, because each append copies the value.
const APPENDED_BYTES_MAX: usize = 16 << 20;

/// The result of a list of operations.
#[derive(Debug)]
pub(crate) struct AppliedList {
    pub(crate) replies: Vec<TypedResult>,
    /// True if a string or its expiry was written or deleted, even if the key is now as it was.
    pub(crate) has_written_string: bool,
}

/// Applies `operations` to `key` in order. No operation creates a string of more than `value_bytes_max` bytes.
pub(crate) fn apply(
    key: &mut TypedKey,
    bucket: &Bucket,
    value_bytes_max: usize,
    operations: impl IntoIterator<Item = TypedOp>,
) -> AppliedList {
    let mut batch = OperationBatch {
        key,
        bucket,
        value_bytes_max,
        reply_bytes: 0,
        appended_bytes: 0,
        has_written_string: false,
    };
    let replies = operations.into_iter().map(|operation| batch.apply(operation)).collect();
    AppliedList { replies, has_written_string: batch.has_written_string }
}

/// Returns the replies to `reads`, which change nothing.
pub(crate) fn answer(mut key: TypedKey, bucket: &Bucket, reads: &[TypedOp]) -> Vec<TypedResult> {
    apply(&mut key, bucket, 0, reads.iter().cloned()).replies
}

/// Returns a key that has the string `value`, if any, with that expiry time. The caller has found the value alive, so the
/// key's time is `now_ms` or else the value's last millisecond.
pub(crate) fn string_key(value: Option<Bytes>, expires_at_ms: Option<u64>, now_ms: u64) -> TypedKey {
    let now_ms = expires_at_ms.map_or(now_ms, |end_ms| now_ms.min(end_ms.saturating_sub(1)));
    let mut key = TypedKey::at(&KeyState::default(), now_ms);
    if let Some(value) = value {
        key.set_expiry(expires_at_ms);
        key.insert(EntryName::String, value);
    }
    key
}

/// Returns the members or fields that `reads` examine. The result is empty if the reads need the whole value.
pub(crate) fn examined_entries(reads: &[TypedOp]) -> Vec<Bytes> {
    let entries = reads.iter().map(|read| match read {
        TypedOp::ReadEntries(names) if !names.is_empty() => Some(&names[..]),
        TypedOp::Contains(name) => Some(std::slice::from_ref(name)),
        _ => None,
    });
    Option::<Vec<_>>::from_iter(entries).unwrap_or_default().concat()
}

/// Folds as much of `state` as a [read](read) of `entries` needs.
pub(crate) fn fold_entries(state: &KeyState, now_ms: u64, entries: &[Bytes]) -> TypedKey {
    let entries = BTreeSet::from_iter(entries);
    TypedKey::partial_at(state, now_ms, |name| entries.is_empty() || entries.contains(name))
}

/// Returns the value of `key` and its time to live. Unless `entries` is empty, a set or a hash is reduced to those members or fields,
/// and has no time to live.
pub(crate) fn read(key: &TypedKey, entries: &[Bytes]) -> (Option<TypedValue>, Option<Ttl>) {
    let entries = entries.iter().cloned();
    match value_type(key).filter(|_| entries.len() > 0) {
        None | Some(ValueType::String) => (value(key), ttl(key)),
        Some(ValueType::Set) => {
            let members = entries.filter(|member| key.get(&EntryName::Member(member.clone())).is_some());
            (Some(TypedValue::Set(members.collect())), None)
        }
        Some(ValueType::Hash) => {
            let fields = entries.filter_map(|name| Some((name.clone(), key.get(&EntryName::Field(name))?)));
            (Some(TypedValue::Hash(fields.collect())), None)
        }
    }
}

/// Returns the value of `key`, if it exists.
pub fn value(key: &TypedKey) -> Option<TypedValue> {
    let entries = key.iter().map(|(name, value)| (name.bytes().clone(), value));
    Some(match value_type(key)? {
        ValueType::String => TypedValue::String(key.get(&EntryName::String)?),
        ValueType::Set => TypedValue::Set(entries.map(|(member, _)| member).collect()),
        ValueType::Hash => TypedValue::Hash(entries.collect()),
    })
}

/// Returns the time to live of `key`, if it exists and expires.
fn ttl(key: &TypedKey) -> Option<Ttl> {
    Ttl::at(key.now_ms(), key.expires_at_ms().filter(|_| key.exists())?)
}

/// Returns the longest string, member or field name that `operation` stores.
pub(crate) fn longest_value(operation: &TypedOp) -> Option<&Bytes> {
    match operation {
        TypedOp::Set(value, _) | TypedOp::SetIf(_, value, _) | TypedOp::Append(value) => Some(value),
        TypedOp::Increment { field, .. } => field.as_ref(),
        TypedOp::AddMembers(members) => members.iter().max_by_key(|member| member.len()),
        TypedOp::SetFields(fields) => {
            fields.iter().flat_map(|(name, value)| [name, value]).max_by_key(|it| it.len())
        }
        TypedOp::Read
        | TypedOp::Delete
        | TypedOp::GetDelete
        | TypedOp::RemoveMembers(_)
        | TypedOp::RemoveFields(_)
        | TypedOp::Expire(..)
        | TypedOp::GetExpire(_)
        | TypedOp::DeleteIf(_)
        | TypedOp::ReadEntries(_)
        | TypedOp::Contains(_)
        | TypedOp::Count => None,
    }
}

fn value_type(key: &TypedKey) -> Option<ValueType> {
    key.iter().next().map(|(name, _)| type_of(name))
}

const fn type_of(name: &EntryName) -> ValueType {
    match name {
        EntryName::String => ValueType::String,
        EntryName::Member(_) => ValueType::Set,
        EntryName::Field(_) => ValueType::Hash,
    }
}

fn entry_bytes(name: &EntryName, value: &Bytes) -> usize {
    ENTRY_OVERHEAD_BYTES + name.bytes().len() + value.len()
}

/// The state of one request while its operations are applied.
struct OperationBatch<'a> {
    key: &'a mut TypedKey,
    bucket: &'a Bucket,
    value_bytes_max: usize,
    /// The size of the values in the replies so far.
    reply_bytes: usize,
    /// The size of the values that the appends have created so far.
    appended_bytes: usize,
    has_written_string: bool,
}

impl OperationBatch<'_> {
    fn apply(&mut self, operation: TypedOp) -> TypedResult {
        match operation {
            TypedOp::Read => self.read(&[]),
            TypedOp::ReadEntries(entries) => self.read(&entries),
            TypedOp::Contains(name) => {
                let name = match self.collection_type()? {
                    Some(ValueType::Hash) => EntryName::Field(name),
                    _ => EntryName::Member(name),
                };
                Ok(TypedReply::count(self.key.get(&name).is_some()))
            }
            TypedOp::Count => self.collection_type().map(|_| TypedReply::count(self.key.iter().len())),
            TypedOp::Set(value, options) => self.set(true, value, options),
            TypedOp::SetIf(comparison, value, options) => self.set(self.meets(&comparison), value, options),
            TypedOp::Append(suffix) => self.append(&suffix),
            TypedOp::Delete => Ok(TypedReply::count(self.delete())),
            TypedOp::DeleteIf(comparison) => Ok(TypedReply::count(self.meets(&comparison) && self.delete())),
            TypedOp::GetDelete => {
                let previous = self.read_string()?;
                self.delete();
                Ok(previous)
            }
            TypedOp::Increment { field, by } => {
                self.increment(field.map_or(EntryName::String, EntryName::Field), by)
            }
            TypedOp::AddMembers(members) => {
                let entries = members.into_iter().map(|member| (EntryName::Member(member), Bytes::new()));
                self.insert(ValueType::Set, entries.collect())
            }
            TypedOp::SetFields(fields) => {
                let entries = fields.into_iter().map(|(field, value)| (EntryName::Field(field), value));
                self.insert(ValueType::Hash, entries.collect())
            }
            TypedOp::RemoveMembers(members) => {
                self.remove(ValueType::Set, members.into_iter().map(EntryName::Member))
            }
            TypedOp::RemoveFields(fields) => {
                self.remove(ValueType::Hash, fields.into_iter().map(EntryName::Field))
            }
            TypedOp::Expire(expiry, conditions) => Ok(TypedReply::count(self.expire(expiry, &conditions))),
            TypedOp::GetExpire(expiry) => {
                let previous = self.read_string()?;
                self.expire(expiry, &[]);
                Ok(previous)
            }
        }
    }

    fn read(&mut self, entries: &[Bytes]) -> TypedResult {
        self.check_reply_space()?;
        let (value, ttl) = read(self.key, entries);
        self.reply_bytes += value.as_ref().map_or(0, TypedValue::memory_size);
        Ok(TypedReply::Value(value, ttl))
    }

    fn meets(&self, comparison: &Comparison) -> bool {
        let current = self.key.get(&EntryName::String);
        match comparison {
            Comparison::Equal(other) => current.as_ref() == Some(other),
            Comparison::NotEqual(other) => current.as_ref() != Some(other),
        }
    }

    /// Returns true if the key has existed.
    fn delete(&mut self) -> bool {
        let existed = self.key.exists();
        self.key.clear();
        self.has_written_string |= existed;
        existed
    }

    fn append(&mut self, suffix: &[u8]) -> TypedResult {
        self.check_type(ValueType::String)?;
        let current = self.key.get(&EntryName::String).unwrap_or_default();
        let bytes = TypedError::check_size(current.len() + suffix.len(), self.value_bytes_max)?;
        self.appended_bytes = TypedError::check_size(self.appended_bytes + bytes, APPENDED_BYTES_MAX)?;
        self.expire_new_key();
        self.key.insert(EntryName::String, [&current, suffix].concat().into());
        self.has_written_string = true;
        Ok(TypedReply::count(bytes))
    }

    /// `comparison_holds` is true if the operation has no comparison.
    fn set(
        &mut self,
        comparison_holds: bool,
        value: Bytes,
        SetOptions { expiry, keep_ttl, if_exists, get }: SetOptions,
    ) -> TypedResult {
        let exists = self.key.exists();
        let is_allowed = comparison_holds && if_exists.is_none_or(|required| required == exists);
        let reply = if get { self.read_string()? } else { TypedReply::count(is_allowed) };
        if is_allowed {
            let now_ms = self.key.now_ms();
            let expires_at_ms = if keep_ttl && exists {
                self.key.expires_at_ms()
            } else {
                expiry.unwrap_or_else(|| default_expiry(self.bucket)).time_ms(now_ms)
            };
            self.key.clear();
            self.has_written_string = true;
            if expires_at_ms.is_none_or(|time_ms| now_ms < time_ms) {
                self.key.set_expiry(expires_at_ms);
                self.key.insert(EntryName::String, value);
            }
        }
        Ok(reply)
    }

    fn increment(&mut self, name: EntryName, amount: i64) -> TypedResult {
        self.check_type(type_of(&name))?;
        let current = self.key.counter(&name).ok_or(TypedError::NotAnInteger)?;
        let result =
            i64::try_from(current.saturating_add(amount.into())).map_err(|_range| TypedError::Overflow)?;
        if self.key.get(&name).is_none() {
            self.check_limits(&[(name.clone(), Bytes::new())].into())?;
        }
        self.expire_new_key();
        self.has_written_string |= name == EntryName::String;
        self.key.increment(name, amount);
        Ok(TypedReply::Integer(result))
    }

    fn insert(&mut self, expected: ValueType, entries: BTreeMap<EntryName, Bytes>) -> TypedResult {
        self.check_type(expected)?;
        self.check_limits(&entries)?;
        self.expire_new_key();
        let count_before = self.key.iter().len();
        for (name, value) in entries {
            self.key.insert(name, value);
        }
        Ok(TypedReply::count(self.key.iter().len() - count_before))
    }

    fn remove(&mut self, expected: ValueType, names: impl Iterator<Item = EntryName>) -> TypedResult {
        self.check_type(expected)?;
        Ok(TypedReply::count(names.filter(|name| self.key.remove(name)).count()))
    }

    /// Changes the expiry if the key exists and all `conditions` hold. Returns true in that case.
    fn expire(&mut self, expiry: Expiry, conditions: &[ExpiryCondition]) -> bool {
        let current = self.key.expires_at_ms();
        let new = expiry.time_ms(self.key.now_ms());
        let order = new.unwrap_or(u64::MAX).cmp(&current.unwrap_or(u64::MAX));
        let holds = |condition: &ExpiryCondition| match condition {
            ExpiryCondition::Persistent => current.is_none(),
            ExpiryCondition::Expiring => current.is_some(),
            ExpiryCondition::Later => order.is_gt(),
            ExpiryCondition::Earlier => order.is_lt(),
        };
        let is_allowed = self.key.exists() && conditions.iter().all(holds);
        if is_allowed {
            self.key.set_expiry(new);
            self.has_written_string = true;
        }
        is_allowed
    }

    /// Gives the bucket's TTL to a key that is about to be created.
    fn expire_new_key(&mut self) {
        if !self.key.exists() {
            self.key.set_expiry(default_expiry(self.bucket).time_ms(self.key.now_ms()));
        }
    }

    fn read_string(&mut self) -> TypedResult {
        self.check_type(ValueType::String)?;
        self.check_reply_space()?;
        let previous = self.key.get(&EntryName::String);
        self.reply_bytes += previous.as_ref().map_or(0, Bytes::len);
        Ok(TypedReply::Previous(previous))
    }

    /// Fails if the response has a value already, and no space for a copy of the key's whole value.
    fn check_reply_space(&self) -> Result<(), TypedError> {
        if self.reply_bytes > 0 {
            TypedError::check_size(self.reply_bytes + self.key_bytes(), REPLY_BYTES_MAX)?;
        }
        Ok(())
    }

    /// Returns the type of a set or a hash, or `None` if the key does not exist.
    fn collection_type(&self) -> Result<Option<ValueType>, TypedError> {
        match value_type(self.key) {
            Some(found @ ValueType::String) => Err(TypedError::WrongType { expected: ValueType::Set, found }),
            other => Ok(other),
        }
    }

    fn check_type(&self, expected: ValueType) -> Result<(), TypedError> {
        match value_type(self.key) {
            Some(found) if found != expected => Err(TypedError::WrongType { expected, found }),
            Some(_) | None => Ok(()),
        }
    }

    /// Fails if inserting `entries` would grow the key beyond a limit. Concurrent writes can leave a key above
    /// its limits, and such a key still accepts the changes that do not grow it.
    fn check_limits(&self, entries: &BTreeMap<EntryName, Bytes>) -> Result<(), TypedError> {
        if !self.key.exists() && self.key.expired_bytes() > EXPIRED_BYTES_MAX {
            return Err(TypedError::TooMuchExpired);
        }
        let count_before = self.key.iter().len();
        let bytes_before = self.key_bytes();
        let mut count = count_before;
        let mut bytes = bytes_before;
        for (name, value) in entries {
            bytes += entry_bytes(name, value);
            match self.key.get(name) {
                Some(replaced) => bytes -= entry_bytes(name, &replaced),
                None => count += 1,
            }
        }
        if let Some(limit) = siblings_limit(self.bucket).filter(|&limit| count > limit.max(count_before)) {
            return Err(TypedError::TooManyElements { count, limit });
        }
        if bytes > VALUE_BYTES_LIMIT.max(bytes_before) {
            return Err(TypedError::TooLarge { bytes, limit: VALUE_BYTES_LIMIT });
        }
        Ok(())
    }

    fn key_bytes(&self) -> usize {
        self.key.iter().map(|(name, value)| entry_bytes(name, &value)).sum()
    }
}

#[cfg(test)]
mod tests;
