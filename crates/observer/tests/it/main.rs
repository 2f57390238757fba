//! Tests that run whole simulations through the public interface.

// This makes the lints treat the helper functions as test code.
#![cfg(test)]

mod advise;
mod calibration;
mod experiment;
mod shrink;
mod swarm;
mod sweep;
mod validation;
