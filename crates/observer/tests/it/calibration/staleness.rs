//! Calibrates staleness.
