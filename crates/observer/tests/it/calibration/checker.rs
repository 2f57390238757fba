//! Calibrates the history checker.
