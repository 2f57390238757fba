//! Named safety rules, and the switch with which a test disables one of them.
//!
//! A test shows that a rule is necessary by running one schedule twice: the schedule must pass with the rule
//! and fail without it. The code that implements the rule has a [`without_rule!`] statement above it, which
//! holds the faulty behavior. Skip these statements when reading: the remaining code is the correct code.
//!
//! ```
//! use chinwag_safety::without_rule;
//!
//! fn may_promise(ballot: u64, promised: u64) -> bool {
//!     without_rule!(PromiseOnce, return ballot >= promised);
//!     ballot > promised
//! }
//!
//! assert!(!may_promise(7, 7));
//! ```
//!
//! Rules can be disabled only in builds with debug assertions. In a release build, the statements compile to
//! nothing. A Cargo feature would make `cargo test` compile every crate again after `cargo build`.
//!
//! A rule is disabled for one thread, so parallel tests do not affect each other. A simulated cluster runs
//! all its nodes on the test's thread.

mod rules;
mod switch;

pub use rules::SafetyRule;
pub use switch::DisabledRule;

/// States what the code does instead when a test has disabled a [`SafetyRule`].
///
/// - `without_rule!(Rule, statement)` runs the statement, which is usually a `return` or a `continue`.
/// - `without_rule!(Rule if condition, statement)` runs the statement only if the condition holds too.
/// - `without_rule!(Rule, let name = value)` replaces the value of the existing variable `name`.
#[macro_export]
macro_rules! without_rule {
    ($rule:ident, let $name:ident = $value:expr) => {
        let $name = if $crate::SafetyRule::$rule.is_disabled() { $value } else { $name };
    };
    ($rule:ident $(if $condition:expr)?, $statement:expr) => {
        if $crate::SafetyRule::$rule.is_disabled() $(&& $condition)? {
            $statement;
        }
    };
}
