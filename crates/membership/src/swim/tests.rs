//! Tests of the SWIM state machine in a simulated cluster, with one module per topic.

mod crashes;
mod fetching;
mod invalid_input;
mod joins;
mod metadata;
mod names;
mod partitions;
mod probing;
mod replays;
mod sim;
mod single_node;
mod updates;
