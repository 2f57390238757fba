//! Calibrates the simulated network and nodes.
