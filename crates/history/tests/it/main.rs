//! Statistical tests of the staleness predictions, through the public interface.

// This makes the lints treat the helper functions as test code.
#![cfg(test)]
#![cfg_attr(
    not(feature = "long"),
    allow(dead_code, unused_imports, reason = "some helpers serve only long tests")
)]

mod predict;
mod predict_compare;
