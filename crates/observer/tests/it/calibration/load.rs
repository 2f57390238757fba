//! Calibrates latency and failures.
