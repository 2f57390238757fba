//! Calibrates intervals and comparisons.
