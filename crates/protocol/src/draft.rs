//! The effect of [operations](TypedOp) on a key that holds one string, such as a register.

use bytes::Bytes;

use crate::typed::{
    Comparison, Expiry, ExpiryCondition, REPLY_BYTES_MAX, SetOptions, Ttl, TypedError, TypedOp, TypedReply,
    TypedResult, TypedValue, parse_integer,
};

/// The total size of the values that the appends of one list may create, because each append copies the value.
const APPENDED_BYTES_MAX: usize = 16 << 20;

/// A local copy of a string, to which operations are applied before one write stores the result.
///
/// # Examples
/// ```
/// use chinwag_protocol::draft::StringDraft;
/// use chinwag_protocol::typed::{TypedOp, TypedReply};
///
/// let mut draft = StringDraft::new(Some("41".into()), None, 0);
/// assert_eq!(draft.apply(&TypedOp::Increment { field: None, by: 1 }), Ok(TypedReply::Integer(42)));
/// assert_eq!(draft.into_write().unwrap().0.unwrap(), "42");
/// ```
#[derive(Debug)]
pub struct StringDraft {
    value: Option<Bytes>,
    expiry: Expiry,
    is_written: bool,
    /// The expiry of a write that sets none.
    default_expiry: Expiry,
    value_bytes_max: usize,
    /// The time at which all operations happen, in milliseconds since the Unix epoch.
    now_ms: u64,
    appended_bytes: usize,
    reply_bytes: usize,
}

impl StringDraft {
    /// Creates a draft of a value that has been read. `clock_ms` is the time in milliseconds since the Unix epoch, and is used
    /// unless `ttl` reveals the time of the read.
    pub fn new(value: Option<Bytes>, ttl: Option<Ttl>, clock_ms: u64) -> Self {
        let read_at_ms = |ttl: Ttl| ttl.expires_at_ms.checked_sub(ttl.remaining.as_millis().try_into().ok()?);
        Self {
            value,
            expiry: ttl.map_or(Expiry::Never, |ttl| Expiry::AtMs(ttl.expires_at_ms)),
            is_written: false,
            default_expiry: Expiry::Never,
            value_bytes_max: usize::MAX,
            now_ms: ttl.and_then(read_at_ms).unwrap_or(clock_ms),
            appended_bytes: 0,
            reply_bytes: 0,
        }
    }

    /// Sets the expiry of a write that sets none. By default, such a value does not expire.
    #[must_use]
    pub fn with_default_expiry(self, default_expiry: Expiry) -> Self {
        Self { default_expiry, ..self }
    }

    /// Makes an operation fail if it would create a value of more than `value_bytes_max` bytes. By default, there is no limit.
    #[must_use]
    pub fn with_value_limit(self, value_bytes_max: usize) -> Self {
        Self { value_bytes_max, ..self }
    }

    /// Returns the value to store with its expiry, or `None` if no operation has written. A value of `None` is a delete.
    pub fn into_write(self) -> Option<(Option<Bytes>, Expiry)> {
        self.is_written.then_some((self.value, self.expiry))
    }

    /// Applies `operation`, and returns its reply.
    ///
    /// # Errors
    /// Returns the reason why the operation has failed. The draft is then unchanged.
    pub fn apply(&mut self, operation: &TypedOp) -> TypedResult {
        let exists = self.current().is_some();
        match operation {
            TypedOp::Read | TypedOp::ReadEntries(_) => {
                let ttl = self.expiry.time_ms(self.now_ms).and_then(|time_ms| Ttl::at(self.now_ms, time_ms));
                Ok(TypedReply::Value(self.read()?.map(TypedValue::String), ttl))
            }
            TypedOp::Set(value, options) => self.set(true, value, *options),
            TypedOp::SetIf(comparison, value, options) => self.set(self.meets(comparison), value, *options),
            TypedOp::Delete => self.write_if(exists, None, Expiry::Never),
            TypedOp::DeleteIf(comparison) => {
                self.write_if(exists && self.meets(comparison), None, Expiry::Never)
            }
            TypedOp::GetDelete => {
                let previous = self.read()?;
                self.write_if(exists, None, Expiry::Never).map(|_| TypedReply::Previous(previous))
            }
            TypedOp::Expire(expiry, conditions) => {
                let holds = conditions.iter().all(|&condition| self.allows(condition, *expiry));
                self.write_if(exists && holds, self.value.clone(), *expiry)
            }
            TypedOp::GetExpire(expiry) => {
                let previous = self.read()?;
                self.write_if(exists, previous.clone(), *expiry).map(|_| TypedReply::Previous(previous))
            }
            TypedOp::Increment { field: None, by } => self.increment(*by),
            TypedOp::Append(suffix) => self.append(suffix),
            TypedOp::Increment { field: Some(_), .. }
            | TypedOp::AddMembers(_)
            | TypedOp::RemoveMembers(_)
            | TypedOp::SetFields(_)
            | TypedOp::RemoveFields(_)
            | TypedOp::Contains(_)
            | TypedOp::Count => Err(TypedError::Unsupported),
        }
    }

    /// Returns the value that the next operation sees. The cluster, and not this server's clock, decides whether a
    /// value that is written with a past expiry time is gone.
    fn current(&self) -> Option<&Bytes> {
        self.value
            .as_ref()
            .filter(|_| self.expiry.time_ms(self.now_ms).is_none_or(|time_ms| self.now_ms < time_ms))
    }

    /// Returns the value for a reply, unless the response has no space for another copy.
    fn read(&mut self) -> Result<Option<Bytes>, TypedError> {
        let bytes = self.reply_bytes + self.current().map_or(0, Bytes::len);
        self.reply_bytes = TypedError::check_size(bytes, REPLY_BYTES_MAX)?;
        Ok(self.current().cloned())
    }

    fn meets(&self, comparison: &Comparison) -> bool {
        match comparison {
            Comparison::Equal(other) => self.current() == Some(other),
            Comparison::NotEqual(other) => self.current() != Some(other),
        }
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

    fn set(&mut self, holds: bool, value: &Bytes, options: SetOptions) -> TypedResult {
        let previous = options.get.then(|| self.read()).transpose()?;
        let holds = holds && options.if_exists != Some(self.current().is_none());
        let expiry = if options.keep_ttl && self.current().is_some() {
            self.expiry
        } else {
            options.expiry.unwrap_or(self.default_expiry)
        };
        let reply = self.write_if(holds, Some(value.clone()), expiry)?;
        Ok(previous.map_or(reply, TypedReply::Previous))
    }

    fn increment(&mut self, by: i64) -> TypedResult {
        let current =
            self.current().map_or(Some(0), |text| parse_integer(text)).ok_or(TypedError::NotAnInteger)?;
        let sum = current.checked_add(by).ok_or(TypedError::Overflow)?;
        self.write_if(true, Some(sum.to_string().into()), self.kept_expiry())
            .map(|_| TypedReply::Integer(sum))
    }

    fn append(&mut self, suffix: &[u8]) -> TypedResult {
        let current = self.current().cloned().unwrap_or_default();
        let bytes = current.len() + suffix.len();
        self.appended_bytes = TypedError::check_size(self.appended_bytes + bytes, APPENDED_BYTES_MAX)?;
        self.write_if(true, Some([&current, suffix].concat().into()), self.kept_expiry())
            .map(|_| TypedReply::count(bytes))
    }

    /// Returns 1 if the condition `holds` and the value was written, and 0 otherwise.
    fn write_if(&mut self, holds: bool, value: Option<Bytes>, expiry: Expiry) -> TypedResult {
        if holds {
            TypedError::check_size(value.as_ref().map_or(0, Bytes::len), self.value_bytes_max)?;
            // A time to live of zero deletes the value by any clock.
            self.value = value.filter(|_| expiry.time_ms(0) != Some(0));
            self.expiry = if self.value.is_some() { expiry } else { Expiry::Never };
            self.is_written = true;
        }
        Ok(TypedReply::count(holds))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;

    const MINUTE: Expiry = Expiry::After(Duration::from_mins(1));

    /// Applies operations to the value 1, which expires at 5,000 ms. The server's clock is far ahead.
    fn after(operations: impl IntoIterator<Item = TypedOp>) -> (Option<Bytes>, Expiry) {
        let mut draft = StringDraft::new(Some("1".into()), Ttl::at(1000, 5000), 9000);
        operations.into_iter().for_each(|operation| drop(draft.apply(&operation).unwrap()));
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

    #[test]
    fn operation_beyond_a_limit_fails_and_writes_nothing() {
        let value = Bytes::from(vec![0; REPLY_BYTES_MAX]);
        let mut draft = StringDraft::new(Some(value), None, 0).with_value_limit(REPLY_BYTES_MAX);
        draft.apply(&TypedOp::Read).unwrap();
        for operation in [TypedOp::Append("x".into()), TypedOp::GetDelete, TypedOp::Read] {
            assert_matches!(draft.apply(&operation), Err(TypedError::TooLarge { .. }), "{operation:?}");
        }
        assert_eq!(draft.into_write(), None);
    }
}
