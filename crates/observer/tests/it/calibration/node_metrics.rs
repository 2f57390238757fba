//! Calibrates the nodes' metrics.
