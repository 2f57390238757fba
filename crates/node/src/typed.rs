//! The operations of typed buckets: their type checks, conditions, limits and replies. This module does no IO.
//! The rules for concurrent operations are those of [`TypedKey`].

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_protocol::typed::{
    Expiry, ExpiryCondition, REPLY_BYTES_MAX, SetOptions, Ttl, TypedError, TypedOp, TypedReply, TypedResult,
    TypedValue, ValueType,
};
use chinwag_protocol::wire::VALUE_BYTES_LIMIT;
use chinwag_storage::{EntryName, TypedKey};

use crate::buckets::{Bucket, default_expiry, siblings_limit};

/// An upper bound on the stored size of an entry without its name and value: its dot, times and lengths.
const ENTRY_OVERHEAD_BYTES: usize = 48;
/// A key whose expired entries exceed this size is not created again until they are reclaimed or deleted.
const EXPIRED_BYTES_MAX: usize = 2 * VALUE_BYTES_LIMIT;

/// Applies `operations` to `key` in order, and returns their results.
pub(crate) fn apply(key: &mut TypedKey, bucket: &Bucket, operations: Vec<TypedOp>) -> Vec<TypedResult> {
    let mut batch = OperationBatch { key, bucket, reply_bytes: 0 };
    operations.into_iter().map(|operation| batch.apply(operation)).collect()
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
pub(crate) fn ttl(key: &TypedKey) -> Option<Ttl> {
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
    /// The size of the values in the replies so far.
    reply_bytes: usize,
}

impl OperationBatch<'_> {
    fn apply(&mut self, operation: TypedOp) -> TypedResult {
        match operation {
            TypedOp::Read => {
                self.reserve_reply()?;
                Ok(TypedReply::Value(value(self.key), ttl(self.key)))
            }
            TypedOp::Set(value, options) => self.set(value, options),
            TypedOp::Delete => {
                let existed = self.key.exists();
                self.key.clear();
                Ok(TypedReply::count(existed))
            }
            TypedOp::GetDelete => {
                let previous = self.read_string()?;
                self.key.clear();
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
            TypedOp::SetIf(..)
            | TypedOp::DeleteIf(_)
            | TypedOp::Append(_)
            | TypedOp::ReadEntries(_)
            | TypedOp::Contains(_)
            | TypedOp::Count => Err(TypedError::Unsupported),
        }
    }

    fn set(
        &mut self,
        value: Bytes,
        SetOptions { expiry, keep_ttl, if_exists, get }: SetOptions,
    ) -> TypedResult {
        let exists = self.key.exists();
        let is_allowed = if_exists.is_none_or(|required| required == exists);
        let reply = if get { self.read_string()? } else { TypedReply::count(is_allowed) };
        if is_allowed {
            let now_ms = self.key.now_ms();
            let expires_at_ms = if keep_ttl && exists {
                self.key.expires_at_ms()
            } else {
                expiry.unwrap_or_else(|| default_expiry(self.bucket)).time_ms(now_ms)
            };
            self.key.clear();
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
        self.reserve_reply()?;
        Ok(TypedReply::Previous(self.key.get(&EntryName::String)))
    }

    /// Fails if the response has no space for another copy of the key's value.
    fn reserve_reply(&mut self) -> Result<(), TypedError> {
        self.reply_bytes = TypedError::check_size(self.reply_bytes + self.key_bytes(), REPLY_BYTES_MAX)?;
        Ok(())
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
