//! Tests of YCSB workload E, whose reads are range scans.

use chinwag_history::history::Operation;
use chinwag_observer::workload::{Workload, YcsbWorkload};

use super::{run_without_faults, sixteen_keys};

#[test]
fn scan_reads_several_keys_and_is_recorded_as_one_operation() {
    let results = run_without_faults(Workload { rate: 20.0, ..YcsbWorkload::E.apply_to(sixteen_keys()) });
    let operations = &results.history.operations;
    assert!(operations.iter().all(Operation::is_answered));
    assert!(operations.iter().any(|operation| operation.is_write() && operation.key == "key16"));

    let scans = operations.iter().filter(|operation| operation.is_answered_read()).count() as u64;
    let gets = results.verdicts().reads();
    assert!(scans > 50 && gets > 4 * scans, "the nodes served {gets} gets for {scans} scans");
}
