//! Tests of the judgment of lost writes, on histories of one key whose losses are planted.

use super::LossCause::{ClockSkew, ConcurrentWrite, Disk, StaleRead, Unknown};
use super::*;
use crate::history::{ConsistencyLevel, History, OperationOutcome, RecordedVersion};

fn version(id: u64) -> RecordedVersion {
    RecordedVersion { value: Some(id.to_string()), dot: (id, 1).into() }
}

/// Returns an operation that is sent at the time `id`, and ends at the time `done`.
fn operation(kind: OperationKind, id: u64, done: u64) -> Operation {
    let operation = Operation::new(id, 0, "a", kind, ConsistencyLevel::One, "k");
    Operation { sent: id, done: Some(done), outcome: OperationOutcome::Ok, ..operation }
}

/// Returns a put whose timestamp is its send time.
fn put(id: u64, done: u64, basis: Option<u64>) -> Operation {
    let RecordedVersion { value, dot } = version(id);
    Operation {
        value,
        dot: Some(dot),
        basis,
        store_order: Some(id),
        ..operation(OperationKind::Put, id, done)
    }
}

fn get(id: u64, returned: u64) -> Operation {
    Operation { returned: vec![version(returned)], ..operation(OperationKind::Get, id, id + 1) }
}

/// The end of a run. `stored` has the ids of the puts whose values remain.
struct Ending {
    model: DataModel,
    stored: Vec<u64>,
    is_complete: bool,
    disk_losses: Vec<DiskLoss>,
    unobserved_faults: Vec<UnobservedFault>,
}

impl Ending {
    fn new(model: DataModel, stored: u64) -> Self {
        Self {
            model,
            stored: vec![stored],
            is_complete: true,
            disk_losses: Vec::new(),
            unobserved_faults: Vec::new(),
        }
    }

    fn with_disk_loss(self, at_ns: u64, last_copy: Option<u64>) -> Self {
        let last_copies = last_copy.map(|id| [("k".to_owned(), version(id).dot)].into());
        Self { disk_losses: vec![DiskLoss { at_ns, last_copies }], ..self }
    }

    /// Returns the id, the cause and the certainty of each loss.
    fn losses(&self, operations: &[Operation]) -> Vec<(u64, LossCause, bool)> {
        let mut history = History { operations: operations.into(), ..History::default() };
        history.header.model = self.model;
        let keys = [("k".to_owned(), self.stored.iter().copied().map(version).collect())].into();
        let state = &FinalState { replicas: [("a".to_owned(), keys)].into() };
        let evidence = LossEvidence {
            state,
            is_complete: self.is_complete,
            final_reads: &[],
            disk_losses: &self.disk_losses,
            unobserved_faults: &self.unobserved_faults,
        };
        let lost = lost_writes(&CompactHistory::from_history(&history), Some(evidence));
        lost.into_iter().map(|it| (it.operation, it.cause, it.is_certain)).collect()
    }
}

fn register(stored: u64) -> Ending {
    Ending::new(DataModel::Register, stored)
}

#[test]
fn write_that_a_client_replaces_on_purpose_is_not_lost() {
    assert_eq!(register(20).losses(&[put(10, 15, None), put(20, 25, None)]), []);
    assert_eq!(register(20).losses(&[put(10, 30, None), get(12, 10), put(20, 25, Some(12))]), []);
    // Put 40 carries on the value of put 10, and only put 20 is lost.
    let overtaken = [put(10, 25, None), get(12, 10), put(20, 28, None), put(40, 45, Some(12))];
    assert_eq!(register(40).losses(&overtaken), [(20, ConcurrentWrite, true)]);
}

#[test]
fn each_overwrite_has_its_cause_and_a_later_put_cancels_none() {
    let skewed = Operation { store_order: Some(5), ..put(20, 25, None) };
    for (operations, expected) in [
        (vec![put(10, 25, None), put(20, 30, None)], (10, ConcurrentWrite, true)),
        (
            vec![put(1, 2, None), get(8, 1), put(10, 15, None), put(20, 25, Some(8))],
            (10, ConcurrentWrite, true),
        ),
        (vec![put(1, 2, None), put(10, 15, None), get(18, 1), put(20, 25, Some(18))], (10, StaleRead, true)),
        (vec![put(10, 15, None), skewed], (20, ClockSkew, true)),
    ] {
        assert_eq!(register(90).losses(&[operations, vec![put(90, 95, None)]].concat()), [expected]);
    }
}

#[test]
fn later_put_does_not_cancel_the_loss_of_a_disk() {
    let puts = [put(10, 15, None), put(90, 95, None)];
    assert_eq!(register(90).with_disk_loss(50, Some(10)).losses(&puts), [(10, Disk, true)]);
    assert_eq!(register(90).with_disk_loss(50, Some(7)).losses(&puts), []);
    assert_eq!(register(90).with_disk_loss(99, Some(10)).losses(&puts), [], "the write had been replaced");
    let uninspected = register(90).with_disk_loss(50, None);
    assert_eq!(uninspected.losses(&puts), [(10, Disk, false)]);
    assert_eq!(uninspected.losses(&[&puts[..], &[get(60, 10)]].concat()), []);
}

#[test]
fn put_that_is_based_on_a_write_replaces_that_write_only_if_it_is_sent_before_the_disk_loss() {
    for model in [DataModel::Register, DataModel::Siblings] {
        for basis in [10, 20] {
            let operations = [put(10, 15, None), get(20, 10), put(60, 70, Some(basis))];
            let losses = |at_ns| Ending::new(model, 60).with_disk_loss(at_ns, Some(10)).losses(&operations);
            assert_eq!(losses(50), [(10, Disk, true)], "{model:?}");
            assert_eq!(losses(65), [], "{model:?}");
        }
    }
}

#[test]
fn put_that_replaces_a_resurrected_value_does_not_cancel_the_loss_of_its_delete() {
    let delete = Operation { kind: OperationKind::Delete, value: None, ..put(20, 25, Some(10)) };
    let operations = [put(10, 15, None), delete, get(60, 10), put(90, 95, Some(60))];
    let ending = || Ending::new(DataModel::Siblings, 90);
    assert_eq!(ending().with_disk_loss(50, Some(20)).losses(&operations), [(20, Disk, true)]);
    assert_eq!(ending().with_disk_loss(50, Some(7)).losses(&operations), []);
}

#[test]
fn write_may_be_lost_in_an_unobserved_fault_until_a_read_follows_the_agreement_of_the_replicas() {
    let losses = |until_ns, others: &[Operation]| {
        let unobserved_faults = vec![UnobservedFault { at_ns: 50, until_ns }];
        let earlier = [put(1, 2, None), put(10, 15, None)];
        Ending { unobserved_faults, ..register(90) }.losses(&[&earlier, others].concat())
    };
    assert_eq!(losses(Some(70), &[get(60, 10), put(90, 95, None)]), [(10, Unknown, false)]);
    assert_eq!(losses(Some(70), &[get(80, 10), put(90, 95, None)]), []);
    assert_eq!(losses(None, &[get(80, 10), put(85, 86, None), put(90, 95, None)]), [(10, Unknown, false)]);
    let absent = Operation { outcome: OperationOutcome::NotFound, ..operation(OperationKind::Get, 80, 81) };
    assert_eq!(losses(Some(70), &[absent, put(90, 95, Some(80))]), [(10, Unknown, true)]);
}

#[test]
fn overlapping_writes_without_timestamps_are_uncertain_until_a_read_names_the_winner() {
    let puts = [put(10, 25, None), put(20, 30, None), put(90, 95, None)];
    let mut operations = Vec::from(puts.map(|put| Operation { store_order: None, ..put }));
    assert_eq!(
        register(90).losses(&operations),
        [(10, ConcurrentWrite, false), (20, ConcurrentWrite, false)]
    );
    operations.push(get(40, 10));
    assert_eq!(register(90).losses(&operations), [(20, ConcurrentWrite, false)]);
}

#[test]
fn sibling_is_lost_only_if_it_is_neither_stored_nor_superseded() {
    let operations = [put(10, 15, None), get(20, 10), put(30, 35, Some(20)), put(90, 95, None)];
    let ending = |stored| Ending { stored, ..Ending::new(DataModel::Siblings, 0) };
    assert_eq!(ending(vec![30, 90]).losses(&operations), []);
    assert_eq!(ending(vec![90]).losses(&operations), [(30, Unknown, true)]);
    assert_eq!(ending(vec![90]).with_disk_loss(50, None).losses(&operations), [(30, Disk, true)]);
    assert_eq!(Ending { is_complete: false, ..ending(vec![90]) }.losses(&operations), [(30, Unknown, false)]);
}
