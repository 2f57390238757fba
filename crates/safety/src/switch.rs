//! The per-thread switch that disables a safety rule.

use std::cell::Cell;
use std::marker::PhantomData;

use crate::SafetyRule;

thread_local!(static DISABLED: Cell<Option<SafetyRule>> = const { Cell::new(None) });

/// A guard that keeps a rule disabled on the current thread until it is dropped.
#[derive(Debug)]
#[must_use = "the rule is enabled again when the guard is dropped"]
pub struct DisabledRule {
    not_send: PhantomData<*const ()>,
}

impl Drop for DisabledRule {
    fn drop(&mut self) {
        DISABLED.set(None);
    }
}

impl SafetyRule {
    /// Returns true if a test has disabled the rule on this thread. Without debug assertions, the result is the
    /// constant `false`.
    #[inline]
    pub fn is_disabled(self) -> bool {
        cfg!(debug_assertions) && DISABLED.get() == Some(self)
    }

    /// Disables the rule on this thread until the guard is dropped.
    ///
    /// # Panics
    /// Panics if a rule is already disabled on this thread, or if the build has no debug assertions.
    pub fn disable(self) -> DisabledRule {
        assert_eq!(DISABLED.get(), None, "only one rule can be disabled at a time");
        DISABLED.set(Some(self));
        assert!(self.is_disabled(), "a release build cannot disable safety rules; use `--profile long`");
        DisabledRule { not_send: PhantomData }
    }

    /// Runs `test` with the rule disabled on this thread.
    ///
    /// # Panics
    /// Panics if a rule is already disabled on this thread, or if the build has no debug assertions.
    pub fn with_disabled<T>(self, test: impl FnOnce() -> T) -> T {
        let _disabled = self.disable();
        test()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn disabling_affects_one_rule_on_one_thread() {
        let rule = SafetyRule::PromiseOnce;
        let _disabled = rule.disable();
        assert!(rule.is_disabled());
        assert!(!SafetyRule::NoRejoin.is_disabled());
        assert!(!std::thread::scope(|scope| scope.spawn(|| rule.is_disabled()).join().unwrap()));
    }

    #[test]
    fn rule_is_enabled_again_after_a_panic() {
        let rule = SafetyRule::PromiseOnce;
        assert!(catch_unwind(|| rule.with_disabled(|| assert!(!rule.is_disabled()))).is_err());
        assert!(!rule.is_disabled());
    }
}
