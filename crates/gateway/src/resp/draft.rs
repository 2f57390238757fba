//! A local copy of a string, to which operations are applied before one write stores the result.

use bytes::Bytes;
use chinwag_client::typed::{Expiry, ExpiryCondition, Ttl, TypedError, TypedOp, TypedReply, TypedValue};

use super::error::CommandResult;
use super::operation::{Comparison, KeyOperation};
use super::parser::parse_integer;

/// The total size of the values that the `APPEND` commands of one transaction may create. A reply may keep each
/// of these values in memory.
const APPENDED_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Draft {
    pub(super) value: Option<Bytes>,
    pub(super) expiry: Expiry,
    pub(super) is_written: bool,
    /// The expiry of a write that sets none.
    default_expiry: Expiry,
    /// The time at which all operations happen, in milliseconds since the Unix epoch.
    now_ms: u64,
    appended_bytes: usize,
}

impl Draft {
    /// Creates a draft of a value that has been read. `clock_ms` is used unless `ttl` reveals the cluster's time.
    pub(super) fn new(value: Option<Bytes>, ttl: Option<Ttl>, default_expiry: Expiry, clock_ms: u64) -> Self {
        let read_at_ms = |ttl: Ttl| ttl.expires_at_ms.checked_sub(ttl.remaining.as_millis().try_into().ok()?);
        Self {
            value,
            expiry: ttl.map_or(Expiry::Never, |ttl| Expiry::AtMs(ttl.expires_at_ms)),
            is_written: false,
            default_expiry,
            now_ms: ttl.and_then(read_at_ms).unwrap_or(clock_ms),
            appended_bytes: 0,
        }
    }

    /// Returns the value that the next operation sees. The cluster, and not this server's clock, decides whether a
    /// value that is written with a past expiry time is gone.
    fn current(&self) -> Option<&Bytes> {
        self.value
            .as_ref()
            .filter(|_| self.expiry.time_ms(self.now_ms).is_none_or(|time_ms| self.now_ms < time_ms))
    }

    pub(super) fn apply(&mut self, operation: &KeyOperation) -> CommandResult<TypedReply> {
        match operation {
            KeyOperation::Plain(operation) => self.apply_if(true, operation),
            KeyOperation::ReadEntries(_) => self.apply_if(true, &TypedOp::Read),
            KeyOperation::If(Comparison::Equal(other), operation) => {
                self.apply_if(self.current() == Some(other), operation)
            }
            KeyOperation::If(Comparison::NotEqual(other), operation) => {
                self.apply_if(self.current() != Some(other), operation)
            }
            KeyOperation::Append(suffix) => self.append(suffix),
        }
    }

    fn apply_if(&mut self, holds: bool, operation: &TypedOp) -> CommandResult<TypedReply> {
        let previous = self.current().cloned();
        let exists = previous.is_some();
        let (value, expiry, holds, returns_previous) = match operation {
            TypedOp::Read => {
                let ttl = self.expiry.time_ms(self.now_ms).and_then(|time_ms| Ttl::at(self.now_ms, time_ms));
                return Ok(TypedReply::Value(previous.map(TypedValue::String), ttl));
            }
            TypedOp::Increment { field: None, by } => return self.increment(*by),
            TypedOp::Set(value, options) => {
                let expiry = if options.keep_ttl {
                    self.kept_expiry()
                } else {
                    options.expiry.unwrap_or(self.default_expiry)
                };
                (Some(value.clone()), expiry, options.if_exists != Some(!exists) && holds, options.get)
            }
            TypedOp::Delete => (None, Expiry::Never, exists && holds, false),
            TypedOp::GetDelete => (None, Expiry::Never, exists, true),
            TypedOp::Expire(expiry, conditions) => {
                let holds = conditions.iter().all(|&condition| self.allows(condition, *expiry));
                (previous.clone(), *expiry, exists && holds, false)
            }
            TypedOp::GetExpire(expiry) => (previous.clone(), *expiry, exists, true),
            _ => return Err(KeyOperation::unsupported()),
        };
        if holds {
            self.write(value, expiry);
        }
        Ok(if returns_previous { TypedReply::Previous(previous) } else { TypedReply::Integer(holds.into()) })
    }

    /// Returns true if `condition` lets `expiry` replace the current expiry.
    fn allows(&self, condition: ExpiryCondition, expiry: Expiry) -> bool {
        let [old, new] = [self.expiry, expiry].map(|expiry| expiry.time_ms(self.now_ms).unwrap_or(u64::MAX));
        match condition {
            ExpiryCondition::Persistent => self.expiry == Expiry::Never,
            ExpiryCondition::Expiring => self.expiry != Expiry::Never,
            ExpiryCondition::Later => new > old,
            ExpiryCondition::Earlier => new < old,
        }
    }

    /// Returns the expiry after an operation that changes only the value.
    fn kept_expiry(&self) -> Expiry {
        if self.current().is_some() { self.expiry } else { self.default_expiry }
    }

    fn increment(&mut self, by: i64) -> CommandResult<TypedReply> {
        let current =
            self.current().map_or(Some(0), |text| parse_integer(text)).ok_or(TypedError::NotAnInteger)?;
        let sum = current.checked_add(by).ok_or(TypedError::Overflow)?;
        self.write(Some(sum.to_string().into()), self.kept_expiry());
        Ok(TypedReply::Integer(sum))
    }

    fn append(&mut self, suffix: &[u8]) -> CommandResult<TypedReply> {
        let current = self.current().cloned().unwrap_or_default();
        let bytes = current.len() + suffix.len();
        self.appended_bytes += bytes;
        if self.appended_bytes > APPENDED_BYTES_MAX {
            return Err(TypedError::TooLarge { bytes: self.appended_bytes, limit: APPENDED_BYTES_MAX }.into());
        }
        self.write(Some([&current, suffix].concat().into()), self.kept_expiry());
        Ok(TypedReply::Integer(bytes as i64))
    }

    fn write(&mut self, value: Option<Bytes>, expiry: Expiry) {
        // A time to live of zero deletes the value by any clock.
        self.value = value.filter(|_| expiry.time_ms(0) != Some(0));
        self.expiry = if self.value.is_some() { expiry } else { Expiry::Never };
        self.is_written = true;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chinwag_client::typed::SetOptions;

    use super::*;

    const MINUTE: Expiry = Expiry::After(Duration::from_mins(1));

    /// Applies operations to the value 1, which expires at 5,000 ms. The server's clock is far ahead.
    fn after(operations: impl IntoIterator<Item = TypedOp>) -> (Option<Bytes>, Expiry) {
        let mut draft = Draft::new(Some("1".into()), Ttl::at(1000, 5000), Expiry::Never, 9000);
        operations.into_iter().for_each(|operation| drop(draft.apply(&operation.into()).unwrap()));
        (draft.value, draft.expiry)
    }

    #[test]
    fn expiry_changes_as_in_redis() {
        let increment = || TypedOp::Increment { field: None, by: 1 };
        let set = |keep_ttl| TypedOp::Set("7".into(), SetOptions { keep_ttl, ..SetOptions::default() });
        let expire = |expiry, condition| TypedOp::Expire(expiry, Vec::from_iter(condition));
        assert_eq!(after([increment()]), (Some("2".into()), Expiry::AtMs(5000)));
        assert_eq!(after([set(true)]), (Some("7".into()), Expiry::AtMs(5000)));
        assert_eq!(after([set(false)]), (Some("7".into()), Expiry::Never));
        assert_eq!(after([expire(MINUTE, Some(ExpiryCondition::Later))]).1, MINUTE);
        assert_eq!(after([expire(MINUTE, Some(ExpiryCondition::Earlier))]).1, Expiry::AtMs(5000));
        assert_eq!(after([expire(Expiry::After(Duration::ZERO), None)]), (None, Expiry::Never));
        assert_eq!(after([expire(Expiry::AtMs(500), None), increment()]), (Some("1".into()), Expiry::Never));
    }
}
