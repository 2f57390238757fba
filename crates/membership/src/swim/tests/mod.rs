//! Tests of the machine in a simulated cluster, a file for each kind of trouble.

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
