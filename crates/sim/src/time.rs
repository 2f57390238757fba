//! The runtime that runs a simulation in virtual time.

use tokio::runtime::Runtime;

/// Creates a runtime whose clock jumps to the next timer whenever all tasks are idle.
pub fn virtual_time_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without IO needs nothing from the system")
}
