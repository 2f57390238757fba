//! The per-thread switch that disables a safety rule.

use std::cell::Cell;
use std::marker::PhantomData;

use crate::SafetyRule;

thread_local! {
    /// The rule that was disabled last, and the rule that was disabled before it.
    static DISABLED: Cell<(Option<SafetyRule>, Option<SafetyRule>)> = const { Cell::new((None, None)) };
}

/// A guard that keeps a rule disabled on the current thread until it is dropped.
#[derive(Debug)]
#[must_use = "the rule is enabled again when the guard is dropped"]
pub struct DisabledRule {
    rule: SafetyRule,
    not_send: PhantomData<*const ()>,
}

impl Drop for DisabledRule {
    fn drop(&mut self) {
        let (last, earlier) = DISABLED.get();
        DISABLED.set((if last == Some(self.rule) { earlier } else { last }, None));
    }
}

impl SafetyRule {
    /// Returns true if a test has disabled the rule on this thread. Without debug assertions, the result is the
    /// constant `false`.
    #[inline]
    pub fn is_disabled(self) -> bool {
        cfg!(debug_assertions)
            && matches!(DISABLED.get(), (Some(last), earlier) if last == self || earlier == Some(self))
    }

    /// Disables the rule on this thread until the guard is dropped.
    ///
    /// # Panics
    /// Panics if two rules are already disabled on this thread, or if the build has no debug assertions.
    pub fn disable(self) -> DisabledRule {
        let (earlier, earliest) = DISABLED.get();
        assert_eq!(earliest, None, "only two rules can be disabled at a time");
        DISABLED.set((Some(self), earlier));
        assert!(self.is_disabled(), "a release build cannot disable safety rules; use `--profile long`");
        DisabledRule { rule: self, not_send: PhantomData }
    }

    /// Runs `test` with the rule disabled on this thread.
    ///
    /// # Panics
    /// Panics if two rules are already disabled on this thread, or if the build has no debug assertions.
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
    fn second_rule_is_enabled_again_without_the_first() {
        let [first, second] = [SafetyRule::PromiseOnce, SafetyRule::NoRejoin];
        let _disabled = first.disable();
        assert!(second.with_disabled(|| first.is_disabled() && second.is_disabled()));
        assert!(first.is_disabled() && !second.is_disabled());
    }

    #[test]
    fn rule_is_enabled_again_after_a_panic() {
        let rule = SafetyRule::PromiseOnce;
        assert!(catch_unwind(|| rule.with_disabled(|| assert!(!rule.is_disabled()))).is_err());
        assert!(!rule.is_disabled());
    }
}
