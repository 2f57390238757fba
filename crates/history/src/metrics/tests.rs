//! Tests of the metrics on hand-written histories. [`crate::oracle`] compares random histories with the
//! definitions.

use super::{HistoryMetrics, LevelMetrics, MetricsSettings, ReadVerdict, StalenessChecker, measure};
use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, DataModel, History, HistoryHeader, Operation, OperationKind, OperationOutcome,
    RecordedContext, RecordedDot, RecordedVersion,
};

/// A builder of single-key histories, whose operations are identified by id.
#[derive(Default)]
struct HistoryBuilder {
    operations: Vec<Operation>,
    model: DataModel,
    delete_retention_ns: u64,
}

impl HistoryBuilder {
    fn add(&mut self, kind: OperationKind, id: u64, (sent, done): (u64, u64)) -> &mut Operation {
        let mut operation = Operation::new(id, 0, "replica0", kind, ConsistencyLevel::One, "k");
        (operation.intended, operation.sent, operation.done) = (sent, sent, Some(done));
        operation.outcome = OperationOutcome::Ok;
        self.operations.push(operation);
        self.operations.last_mut().unwrap()
    }

    /// Adds an acknowledged put of the value `v<id>` with the dot (1, id).
    fn put(&mut self, id: u64, time: (u64, u64)) -> &mut Operation {
        let put = self.add(OperationKind::Put, id, time);
        (put.value, put.dot) = (Some(format!("v{id}")), Some(dot(id)));
        put
    }

    /// Adds a get that returned the values of the given puts.
    fn get(&mut self, id: u64, time: (u64, u64), returned: &[u64]) -> &mut Operation {
        let get = self.add(OperationKind::Get, id, time);
        get.returned = returned.iter().map(|&put| value(put)).collect();
        if returned.is_empty() {
            get.outcome = OperationOutcome::NotFound;
        }
        get
    }

    fn delete(&mut self, id: u64, time: (u64, u64)) -> &mut Operation {
        let delete = self.add(OperationKind::Delete, id, time);
        delete.dot = Some(dot(id));
        delete
    }

    fn history(&self) -> History {
        let header = HistoryHeader {
            model: self.model,
            delete_retention_ns: self.delete_retention_ns,
            configuration: serde_json::json!({ "workload": "probe" }),
            ..HistoryHeader::default()
        };
        History { header, operations: self.operations.clone(), ..History::default() }
    }

    fn measure(&self) -> HistoryMetrics {
        measure(&CompactHistory::from_history(&self.history()), &MetricsSettings::default())
    }

    fn verdict(&self, read: u64) -> ReadVerdict {
        let compact = CompactHistory::from_history(&self.history());
        let mut verdicts = compact
            .by_key()
            .flat_map(|(_, operations)| StalenessChecker::new(&compact.write_order(&operations)).verdicts());
        verdicts.find(|verdict| verdict.operation == read).unwrap()
    }

    /// Returns the number of acknowledged writes that a read missed.
    fn staleness(&self, read: u64) -> u64 {
        self.verdict(read).missing
    }
}

fn dot(id: u64) -> RecordedDot {
    RecordedDot { actor: 1, seq: id }
}

fn value(put: u64) -> RecordedVersion {
    RecordedVersion { value: Some(format!("v{put}")), dot: dot(put) }
}

fn covering(ids: &[u64]) -> Option<RecordedContext> {
    Some(RecordedContext { vv: Vec::new(), dots: ids.iter().copied().map(dot).collect() })
}

fn unknown() -> OperationOutcome {
    OperationOutcome::Unknown { reason: "timeout".to_owned() }
}

const FRESH: u64 = 0;

#[test]
fn read_of_last_write_is_fresh_and_empty_read_is_stale() {
    let mut builder = HistoryBuilder::default();
    builder.get(10, (0, 5), &[]);
    builder.put(1, (10, 20));
    builder.get(11, (30, 40), &[1]);
    builder.get(12, (50, 60), &[]);
    assert_eq!([10, 11, 12].map(|read| builder.staleness(read)), [FRESH, FRESH, 1]);
    let stale = builder.measure().stale;
    assert_eq!((stale.count, stale.n), (1, 3));
}

#[test]
fn a_missing_sibling_is_stale() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.put(2, (10, 20));
    builder.get(10, (30, 40), &[1]);
    builder.get(11, (30, 40), &[2, 1]);
    builder.get(12, (30, 40), &[]);
    assert_eq!([10, 11, 12].map(|read| builder.staleness(read)), [1, FRESH, 2]);
}

#[test]
fn a_write_in_flight_is_not_missed() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 35));
    builder.get(10, (30, 40), &[]);
    // A write acknowledged at the instant when a read is sent is concurrent with the read.
    builder.get(11, (35, 40), &[]);
    builder.get(12, (36, 40), &[]);
    assert_eq!([10, 11, 12].map(|read| builder.staleness(read)), [FRESH, FRESH, 1]);
    assert_eq!([10, 11, 12].map(|read| builder.verdict(read).contended), [true, true, false]);
}

#[test]
fn an_unknown_write_is_never_missed() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20)).outcome = unknown();
    builder.get(10, (30, 40), &[]);
    builder.get(11, (30, 60), &[1]);
    builder.get(12, (50, 70), &[]);
    builder.get(13, (61, 70), &[]);
    assert_eq!([10, 11, 12, 13].map(|read| builder.staleness(read)), [FRESH; 4]);
    let level = &builder.measure().levels[0];
    assert_eq!(level.stale.count, 0);
    assert_eq!(level.unknown, 1);
}

#[test]
fn unobserved_unknown_write_and_rejected_write_are_not_missed() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20)).outcome = unknown();
    builder.put(2, (10, 20)).outcome = OperationOutcome::Rejected { reason: "too few replicas".to_owned() };
    builder.get(10, (30, 40), &[]);
    assert_eq!(builder.staleness(10), FRESH);
    builder.get(11, (15, 18), &[]).key = "other".to_owned();
    let rejected = builder.put(3, (10, 20));
    (rejected.key, rejected.outcome) =
        ("other".to_owned(), OperationOutcome::Rejected { reason: "no".to_owned() });
    assert!(!builder.verdict(11).contended);
    let level = &builder.measure().levels[0];
    assert_eq!((level.operations, level.writes, level.rejected, level.unknown), (5, 3, 2, 1));
}

#[test]
fn write_superseded_by_returned_version_is_not_missed() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[1]);
    builder.put(2, (50, 60)).basis = Some(10);
    builder.get(11, (70, 80), &[2]);
    builder.get(12, (70, 80), &[1]);
    // A write can also supply the context from a put's response.
    builder.put(3, (90, 95)).basis = Some(2);
    builder.get(13, (100, 110), &[3]);
    builder.get(14, (100, 110), &[1]);
    assert_eq!(
        [11, 12, 13, 14].map(|read| builder.staleness(read)),
        [FRESH, 1, FRESH, 2],
        "by what clients were given alone: no read has a clock"
    );
}

#[test]
fn returned_unknown_write_makes_superseded_write_visible() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[1]);
    let put = builder.put(2, (50, 100));
    (put.basis, put.outcome) = (Some(10), unknown());
    builder.get(11, (60, 70), &[2]);
    builder.get(12, (80, 90), &[1]);
    assert_eq!([11, 12].map(|read| builder.staleness(read)), [FRESH, FRESH]);
}

#[test]
fn a_write_acknowledged_after_its_overwrite_is_still_missed() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 100));
    builder.get(10, (30, 40), &[1]);
    builder.put(2, (50, 60)).basis = Some(10);
    builder.get(11, (110, 120), &[]);
    builder.get(12, (110, 120), &[2]);
    assert_eq!([11, 12].map(|read| builder.staleness(read)), [2, FRESH]);
}

#[test]
fn context_passes_only_from_answered_operation_to_write() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[1]).outcome = unknown();
    builder.put(2, (50, 60)).basis = Some(10);
    builder.put(3, (50, 55)).outcome = unknown();
    builder.put(4, (60, 65)).basis = Some(3);
    builder.get(11, (70, 80), &[2, 3, 4]);
    builder.get(12, (90, 95), &[2, 4]).basis = Some(1);
    assert_eq!(builder.staleness(11), 1, "nobody was given 1");
    assert_eq!(builder.staleness(12), 1, "a read has no basis");
}

#[test]
fn tombstone_matches_only_dot_of_delete() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[]).returned = vec![RecordedVersion { value: None, dot: dot(1) }];
    assert_eq!(builder.staleness(10), 1, "a tombstone under the dot of a put does not make the put known");
}

#[test]
fn write_covered_by_context_is_visible() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.put(2, (10, 20));
    builder.get(10, (30, 40), &[2]).seen = covering(&[1, 2]);
    builder.get(11, (30, 40), &[2]).seen = covering(&[2]);
    builder.get(12, (30, 40), &[2]).seen = Some(RecordedContext { vv: vec![(1, 2)], dots: Vec::new() });
    builder.get(13, (30, 40), &[2]).seen =
        Some(RecordedContext { vv: vec![(2, 9), (1, 0)], dots: Vec::new() });
    assert_eq!([10, 11, 12, 13].map(|read| builder.staleness(read)), [FRESH, 1, FRESH, 1]);
    // A write that supplies this context supersedes everything that the context covers.
    builder.put(3, (50, 60)).basis = Some(10);
    builder.get(14, (70, 80), &[3]);
    assert_eq!(builder.staleness(14), FRESH);
}

#[test]
fn dot_can_be_learned_from_read() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20)).dot = None;
    builder.get(10, (30, 40), &[1]);
    builder.put(2, (50, 60)).basis = Some(10);
    builder.get(11, (70, 80), &[]).seen = covering(&[1]);
    assert_eq!(builder.staleness(11), 1, "it knows 1 by its dot, and not 2");
}

#[test]
fn a_delete_is_a_write() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[1]);
    builder.delete(2, (50, 60)).basis = Some(10);
    // The reads return the tombstone, cover it, return the deleted value, and return nothing.
    let tombstone = RecordedVersion { value: None, dot: dot(2) };
    builder.get(11, (70, 80), &[]).returned = vec![tombstone];
    builder.get(12, (70, 80), &[]).seen = covering(&[1, 2]);
    builder.get(13, (70, 80), &[1]);
    builder.get(14, (70, 80), &[]);
    assert_eq!([11, 12, 13, 14].map(|read| builder.staleness(read)), [FRESH, FRESH, 1, 2]);
}

#[test]
fn purged_delete_is_not_missed_by_reads_of_later_values() {
    const LATER: (u64, u64) = (2_000_000_000, 2_000_000_010);
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[1]);
    builder.delete(2, (50, 60)).basis = Some(10);
    builder.put(3, (70, 80));
    builder.get(11, (90, 100), &[3]);
    builder.get(12, LATER, &[3]);
    builder.get(13, LATER, &[1, 3]);
    assert_eq!([11, 12, 13].map(|read| builder.staleness(read)), [2, 0, 1]);
}

#[test]
fn delete_with_unknown_dot_is_not_missed() {
    let mut builder = HistoryBuilder::default();
    builder.delete(1, (10, 20)).dot = None;
    builder.get(10, (30, 40), &[]);
    assert_eq!(builder.staleness(10), FRESH);
}

#[test]
fn keys_and_levels_are_measured_separately() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[]).key = "other".to_owned();
    let stale = builder.get(11, (30, 40), &[]);
    stale.level = ConsistencyLevel::Quorum;
    let metrics = builder.measure();
    let summary: Vec<_> = metrics
        .levels
        .iter()
        .map(|level| (level.level, level.operations, level.reads, level.stale.count))
        .collect();
    assert_eq!(summary, [(ConsistencyLevel::One, 2, 1, 0), (ConsistencyLevel::Quorum, 1, 1, 1)]);
    assert_eq!((metrics.stale.count, metrics.stale.n, metrics.operations), (1, 2, 3));
}

#[test]
fn unanswered_gets_are_counted_but_not_checked() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.get(10, (30, 40), &[]).outcome = unknown();
    builder.get(11, (30, 40), &[]).outcome = OperationOutcome::Rejected { reason: "no".to_owned() };
    let level = &builder.measure().levels[0];
    assert_eq!((level.reads, level.stale.n, level.unknown, level.rejected), (0, 0, 1, 1));
    assert_eq!((level.stale.rate, level.k_staleness.mean, level.siblings.mean), (None, None, None));
}

#[test]
fn k_staleness_is_how_many_writes_reads_missed() {
    let mut builder = HistoryBuilder::default();
    for id in 1..=3 {
        builder.put(id, (10 * id, 10 * id + 5)).basis = (id > 1).then(|| id - 1);
    }
    // Each put supersedes the previous one. The reads are 0, 0, 1 and 3 writes behind.
    builder.get(10, (50, 60), &[3]);
    builder.get(11, (50, 60), &[3]);
    builder.get(12, (50, 60), &[2]);
    builder.get(13, (50, 60), &[]);
    let k = &builder.measure().levels[0].k_staleness;
    assert_eq!((k.mean, k.max), (Some(1.0), 3));
    assert_eq!(k.exceeding, [0.5, 0.25, 0.25, 0.0]);
}

#[test]
fn visibility_bins_reads_by_their_distance_from_the_last_write() {
    let mut builder = HistoryBuilder::default();
    let ms = 1_000_000;
    builder.put(1, (0, ms));
    let mut id = 10;
    // Of four reads each, 2 are fresh 2 ms after the write, 3 after 20 ms, and all 4 after 200 ms.
    for (t, fresh) in [(2, 2), (20, 3), (200, 4)] {
        for read in 0..4 {
            builder.get(id, ((1 + t) * ms, (1 + t) * ms + 10), if read < fresh { &[1] } else { &[] });
            id += 1;
        }
    }
    let settled = builder.measure().levels.remove(0).visibility.unwrap();
    let bins: Vec<_> = settled.bins.iter().map(|bin| (bin.mean_ms, bin.fresh.count, bin.fit)).collect();
    assert_eq!(bins, [(2.0, 2, 0.5), (20.0, 3, 0.75), (200.0, 4, 1.0)]);
    let reached: Vec<_> = settled.reached.iter().map(|r| (r.probability, r.t_ms, r.low_ms)).collect();
    assert_eq!(
        reached,
        [(0.5, None, None), (0.9, None, Some(2.0)), (0.99, None, Some(20.0)), (0.999, None, Some(20.0))]
    );
}

#[test]
fn fresh_after_is_reported_only_where_reads_determine_it() {
    // Each bin is a time in milliseconds, a number of reads, and the number of stale reads among them.
    let texts = |bins: &[(u64, u64, u64)]| {
        let mut samples = super::VisibilitySamples::default();
        for &(t_ms, reads, stale) in bins {
            let t_ns = t_ms * 1_000_000;
            for read in 0..reads {
                let verdict = ReadVerdict {
                    operation: read,
                    level: ConsistencyLevel::One,
                    sent_ns: read + t_ns,
                    missing: (read < stale).into(),
                    age_ns: None,
                    is_stale: Some(read < stale),
                    since_write_ns: Some(t_ns),
                    contended: false,
                };
                samples.add(&verdict, u64::MAX);
            }
        }
        [0, 1, 2, 3].map(|target| crate::text::threshold_time(&samples.curve(), target))
    };
    assert_eq!(
        texts(&[(2, 100, 30), (3, 100, 0), (200, 300, 0)]),
        ["<= 2.00 ms", "2.50 ms", "2.50 ms", "> 2.00 ms"]
    );
    assert_eq!(texts(&[(2, 100, 0)]), ["no stale read"; 4]);
    assert_eq!(texts(&[(2, 100, 70)]), ["> 2.00 ms"; 4]);
    assert_eq!(texts(&[(2, 100, 55)])[0], "too few reads");
    assert_eq!(texts(&[]), ["-"; 4]);
}

#[test]
fn visibility_is_never_reached_without_reads_or_freshness() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (0, 10));
    let settled = builder.measure().levels.remove(0).visibility.unwrap();
    assert!(settled.bins.is_empty() && settled.reached.iter().all(|reached| reached.t_ms.is_none()));
    builder.get(10, (20, 30), &[]);
    let settled = builder.measure().levels.remove(0).visibility.unwrap();
    assert_eq!(settled.bins.len(), 1);
    assert!(settled.reached.iter().all(|reached| reached.t_ms.is_none()));
}

#[test]
fn timed_out_write_is_no_longer_in_flight() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (0, 10));
    builder.put(2, (20, 50)).outcome = unknown();
    let unfinished = builder.put(3, (200, 0));
    (unfinished.done, unfinished.outcome) = (None, unknown());
    builder.get(10, (40, 45), &[1]);
    builder.get(11, (60, 65), &[1]);
    builder.get(12, (300, 310), &[1]);
    assert_eq!([10, 11, 12].map(|read| builder.verdict(read).contended), [true, false, true]);
    assert_eq!(
        [10, 11, 12].map(|read| builder.verdict(read).since_write_ns),
        [Some(30), Some(50), Some(290)]
    );
}

#[test]
fn sibling_stats_ignore_empty_reads_and_tombstones() {
    let mut builder = HistoryBuilder::default();
    for id in 1..=3 {
        builder.put(id, (1, 2));
    }
    builder.get(10, (3, 4), &[]);
    builder.get(11, (3, 4), &[1]);
    builder.get(12, (3, 4), &[1, 2, 3]).returned.push(RecordedVersion { value: None, dot: dot(9) });
    let siblings = &builder.measure().levels[0].siblings;
    assert_eq!((siblings.mean, siblings.p99, siblings.max), (Some(2.0), None, 3));
    assert_eq!(siblings.reads_by_count, [1, 1, 0, 1]);
}

#[test]
fn latency_starts_at_scheduled_time_and_includes_timeouts() {
    let mut builder = HistoryBuilder::default();
    let ms = 1_000_000;
    for id in 1..=97 {
        builder.put(id, (5 * ms, 6 * ms)).intended = 2 * ms;
    }
    builder.put(98, (0, 3 * ms)).outcome = unknown();
    let unfinished = builder.get(99, (0, 0), &[]);
    (unfinished.outcome, unfinished.done) = (unknown(), None);
    builder.put(100, (0, 9_000 * ms)).outcome = OperationOutcome::Rejected { reason: "no".to_owned() };
    let mut history = builder.history();
    history.header.timeout_ns = Some(500 * ms);
    let LevelMetrics { latency, service_time, .. } =
        measure(&CompactHistory::from_history(&history), &MetricsSettings::default()).levels.remove(0);
    let near = |value: Option<f64>, ms: f64| (value.unwrap() - ms).abs() <= ms / 1000.0;
    assert_eq!((latency.all.n, latency.all.censored, latency.writes.n, latency.reads.n), (99, 1, 98, 1));
    assert!(near(latency.writes.max_ms, 4.0), "an error after 3 ms is not a timeout: {latency:?}");
    assert!(near(latency.all.p50_ms, 4.0) && near(latency.all.max_ms, 500.0), "{latency:?}");
    assert!(near(latency.reads.max_ms, 500.0), "{latency:?}");
    assert_eq!((latency.all.p99_ms, latency.reads.p50_ms), (None, None), "too few operations");
    assert!(near(service_time.all.p50_ms, 1.0) && near(service_time.all.max_ms, 500.0), "{service_time:?}");
}

#[test]
fn timeline_has_equal_buckets_that_cover_all_operations() {
    let mut builder = HistoryBuilder::default();
    let ms = 1_000_000;
    builder.put(1, (0, ms));
    builder.get(10, (5 * ms, 7 * ms), &[1]);
    builder.get(11, (99 * ms, 103 * ms), &[]);
    builder.get(12, (200 * ms, 203 * ms), &[1]).level = ConsistencyLevel::All;
    let settings = MetricsSettings { bucket_ns: Some(100 * ms) };
    let metrics = measure(&CompactHistory::from_history(&builder.history()), &settings);
    let buckets: Vec<Vec<_>> = metrics
        .levels
        .iter()
        .map(|level| {
            level
                .timeline
                .iter()
                .map(|bucket| (bucket.at_ms, bucket.operations, bucket.stale.count, bucket.max_ms))
                .collect()
        })
        .collect();
    assert_eq!(buckets[0], [(0.0, 3, 1, Some(4.0)), (100.0, 0, 0, None), (200.0, 0, 0, None)]);
    assert_eq!(buckets[1], [(0.0, 0, 0, None), (100.0, 0, 0, None), (200.0, 1, 0, Some(3.0))]);
    assert_eq!(metrics.bucket_ms, 100.0);

    let chosen = builder.measure();
    assert_eq!((chosen.bucket_ms, chosen.levels[0].timeline.len()), (10.0, 21));
    let seconds = [0, 1, 10, 50, 60, 3600].map(|run| super::timeline::bucket_width(run * 1000 * ms) / ms);
    assert_eq!(seconds, [10, 10, 100, 500, 1000, 50_000]);
}

#[test]
fn an_empty_history_measures_nothing() {
    let metrics = measure(&CompactHistory::default(), &MetricsSettings::default());
    assert_eq!((metrics.operations, metrics.stale.rate, metrics.levels.len()), (0, None, 0));
}

#[test]
fn cyclic_contexts_terminate() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20)).basis = Some(2);
    builder.put(2, (10, 20)).basis = Some(1);
    builder.get(10, (0, 100), &[1]);
    builder.put(3, (5, 15)).basis = Some(10);
    builder.get(11, (200, 300), &[1]);
    builder.put(4, (1, 2)).basis = Some(4);
    assert!(builder.staleness(11) <= 4);
}

/// Returns a builder for the register model, which uses neither dots nor contexts.
fn registers() -> HistoryBuilder {
    HistoryBuilder { model: DataModel::Register, ..HistoryBuilder::default() }
}

#[test]
fn register_read_does_not_miss_overwritten_writes() {
    let mut builder = HistoryBuilder::default();
    builder.put(1, (10, 20));
    builder.put(2, (30, 40));
    builder.get(10, (35, 45), &[1]);
    builder.get(11, (50, 60), &[2]);
    builder.get(12, (50, 60), &[1]);
    builder.get(13, (50, 60), &[]);
    let staleness = |builder: &HistoryBuilder| [10, 11, 12, 13].map(|read| builder.staleness(read));
    assert_eq!(staleness(&builder), [FRESH, 1, 1, 2], "siblings: both are due");
    builder.model = DataModel::Register;
    assert_eq!(staleness(&builder), [FRESH, FRESH, 1, 2], "registers: the last one is");
    let stale = builder.measure().stale;
    assert_eq!((stale.count, stale.n), (2, 4));
}

#[test]
fn either_concurrent_register_write_may_win() {
    let mut builder = registers();
    builder.put(1, (10, 20));
    builder.put(2, (15, 30));
    builder.put(3, (25, 40));
    // This write starts at the instant when put 3 ends, so the two are concurrent.
    builder.put(4, (40, 50));
    for (read, returned) in [(10, 1), (11, 2), (12, 3), (13, 4)] {
        builder.get(read, (45, 48), &[returned]);
        builder.get(read + 10, (60, 70), &[returned]);
    }
    assert_eq!([10, 11, 12, 13].map(|read| builder.staleness(read)), [1, FRESH, FRESH, FRESH]);
    assert_eq!([20, 21, 22, 23].map(|read| builder.staleness(read)), [2, 1, FRESH, FRESH]);
}

#[test]
fn unknown_register_write_completes_when_read() {
    let mut builder = registers();
    builder.put(1, (10, 20));
    builder.put(2, (30, 50)).outcome = unknown();
    builder.get(10, (60, 70), &[1]);
    builder.get(11, (60, 80), &[2]);
    builder.get(12, (90, 100), &[1]);
    builder.put(3, (75, 85));
    builder.get(13, (90, 100), &[2]);
    builder.put(4, (110, 120));
    builder.get(14, (130, 140), &[2]);
    let reads = [10, 11, 12, 13, 14];
    assert_eq!(
        reads.map(|read| builder.staleness(read)),
        [FRESH, FRESH, 1, FRESH, 1],
        "it may have been applied at any time until a read of it was over: after the third write, not the fourth"
    );
}

#[test]
fn an_empty_register_was_never_written_or_deleted_since() {
    let mut builder = registers();
    builder.put(1, (10, 20));
    builder.delete(2, (30, 40)).dot = None;
    builder.get(10, (50, 55), &[]);
    builder.get(11, (50, 55), &[1]);
    builder.put(3, (60, 70));
    builder.get(12, (80, 90), &[]);
    builder.get(13, (80, 90), &[3]);
    assert_eq!([10, 11, 12, 13].map(|read| builder.staleness(read)), [FRESH, 1, 1, FRESH]);
}

#[test]
fn stale_reads_are_grouped_by_read_node_and_write_node() {
    let mut builder = registers();
    builder.put(1, (10, 20));
    builder.put(2, (30, 40)).node = "replica1".to_owned();
    builder.get(10, (25, 28), &[1]);
    builder.get(11, (50, 60), &[1]);
    builder.get(12, (50, 60), &[2]).node = "replica1".to_owned();
    builder.get(13, (5, 8), &[]);
    let pairs = builder.measure().levels.remove(0).stale_after;
    let pairs =
        pairs.iter().map(|pair| (pair.node.as_str(), pair.writer.as_str(), pair.stale.count, pair.stale.n));
    let expected =
        [("replica0", "replica0", 0, 1), ("replica0", "replica1", 1, 1), ("replica1", "replica1", 0, 1)];
    assert_eq!(pairs.collect::<Vec<_>>(), expected, "and a read before any write is after none");
}

#[test]
fn missed_delete_is_stale_throughout_the_retention() {
    const MINUTE: u64 = 60_000_000_000;
    for (delete_retention_ns, expected) in [(0, [0, 0]), (2 * MINUTE, [1, 0])] {
        let mut builder = HistoryBuilder { delete_retention_ns, ..HistoryBuilder::default() };
        builder.delete(1, (10, 20));
        builder.put(2, (30, 40));
        builder.get(10, (MINUTE, MINUTE + 1), &[2]);
        builder.get(11, (3 * MINUTE, 3 * MINUTE + 1), &[2]);
        assert_eq!([10, 11].map(|read| builder.staleness(read)), expected);
    }
}

#[test]
fn overlapping_writes_give_a_range_unless_the_store_or_a_linearization_reveals_their_order() {
    for (orders, second_read, expected) in [
        ([None, None], 2, "0 to 100.0 %"),
        ([None, None], 1, "0 %"),
        ([Some(5), Some(6)], 1, "100.0 %"),
        ([Some(6), Some(5)], 1, "0 %"),
    ] {
        let mut builder = registers();
        builder.put(1, (10, 30)).store_order = orders[0];
        builder.put(2, (20, 40)).store_order = orders[1];
        builder.get(10, (50, 60), &[1]);
        builder.get(11, (70, 80), &[second_read]);
        assert_eq!(builder.measure().stale.proportion().to_string(), expected);
    }
}

#[test]
fn age_counts_from_the_oldest_missed_write_and_only_probes_have_a_visibility() {
    const MS: u64 = 1_000_000;
    let mut builder = HistoryBuilder::default();
    for step in 1..=1000 {
        builder.put(step, (step * MS - 2, step * MS - 1)).basis = Some(step - 1);
        // The replica receives no write after the 800th.
        builder.get(1000 + step, (step * MS, step * MS + 1), &[step.min(800)]);
    }
    let history = History { operations: builder.operations, ..History::default() };
    let level =
        measure(&CompactHistory::from_history(&history), &MetricsSettings::default()).levels.remove(0);
    let ages = [level.age.p50_ms, level.age.p90_ms, level.age.p99_ms, level.age.max_ms];
    assert_eq!(ages.map(|age| age.unwrap().round()), [0.0, 99.0, 189.0, 199.0]);
    assert_eq!((level.age.p99_9_ms, level.visibility), (None, None));
}
