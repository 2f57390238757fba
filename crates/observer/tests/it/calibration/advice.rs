//! Calibrates advice.
