//! The metrics of this process, which nodes and standalone gateways export.

use std::time::Duration;

use chinwag_protocol::metrics::{Metric, sample};
use rustix::time::{ClockId, clock_gettime};

use super::resident_bytes;

chinwag_protocol::describe_metrics! {
    BUILD_INFO = Gauge("chinwag_build_info", ["version"]),
        "Always 1. The label is the release of chinwag that this process runs.";
    RESIDENT_MEMORY = Gauge("process_resident_memory_bytes", []),
        "Resident set size of this process. Absent on systems other than Linux.";
    CPU_TIME = Counter("process_cpu_milliseconds_total", []),
        "User and system CPU time of all threads of this process.";
}

/// Returns the current values of the [metrics of this process](super::PROCESS_METRICS).
pub fn process_metrics() -> Vec<Metric> {
    let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok();
    let cpu_ms = cpu_time.and_then(|time| u64::try_from(time.as_millis()).ok());
    vec![
        BUILD_INFO.with_samples(vec![sample(&[("version", env!("CARGO_PKG_VERSION"))], 1)]),
        RESIDENT_MEMORY.with_samples(Vec::from_iter(resident_bytes().map(|bytes| sample(&[], bytes)))),
        CPU_TIME.with_samples(Vec::from_iter(cpu_ms.map(|millis| sample(&[], millis)))),
    ]
}
