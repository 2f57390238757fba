//! Collects the values of the node's metrics from its components. [`catalog`] defines the metrics.

pub(crate) mod catalog;
pub(crate) mod health;

use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_protocol::admin::LinkState;
use chinwag_protocol::auth::CredentialStatus;
use chinwag_protocol::frame;
use chinwag_protocol::metrics::{Histogram, Metric, sample};
use chinwag_protocol::wire::{MemberChangeKind, MemberState};
use chinwag_storage::{DataSize, HintBacklog, KeyCounts, StoreStatistics, SyncObserver};
use parking_lot::Mutex;

use super::NodeService;
use crate::buckets::{Bucket, bucket_id};
use crate::cluster::gossip;
use crate::cluster::topology::count_partitions;
use crate::cluster::wire::NodeSizes;
use crate::coordinator::StalenessCounts;
use crate::coordinator::outcomes::OutcomeCounters;
use crate::counters::{HighWaterMark, QueueLoad};
use crate::environment::Environment;
use crate::repair::anti_entropy::owned_pairs;
use crate::transport::endpoint::Endpoint;
use crate::transport::serve;

/// The state that a node keeps only for its metrics.
pub(crate) struct MetricSources {
    process: fn() -> Vec<Metric>,
    sync_durations: Arc<Histogram>,
    last_health_check: Mutex<Option<health::HealthCheck>>,
}

impl MetricSources {
    /// Starts to observe the syncs of the environment's engine.
    pub(crate) fn new(environment: &Environment) -> Self {
        let sync_durations = Arc::<Histogram>::default();
        let histogram = sync_durations.clone();
        environment.engine.on_sync(SyncObserver(Arc::new(move |duration| histogram.observe(duration))));
        Self { process: environment.process_metrics, sync_durations, last_health_check: Mutex::default() }
    }
}

/// Collects all metrics of a node, in a fixed order. Contacts no other node.
pub(crate) async fn metrics(service: &NodeService) -> Vec<Metric> {
    let mut metrics = (service.metric_sources.process)();
    cluster_version(service, &mut metrics);
    metrics.extend(health::metrics(service));
    requests(service, &mut metrics);
    staleness(service, &mut metrics);
    membership(service, &mut metrics);
    clocks(service, &mut metrics);
    membership_rejections(service, &mut metrics).await;
    transport(service, &mut metrics);
    access(service, &mut metrics);
    ring(service, &mut metrics);
    registers(service, &mut metrics);
    repair(service, &mut metrics);
    hints(service, &mut metrics);
    anti_entropy(service, &mut metrics);
    storage(service, &mut metrics);
    sizes(service, &mut metrics);
    caches_and_engine(service, &mut metrics);
    background(service, &mut metrics);
    queues(service, &mut metrics);
    metrics
}

fn cluster_version(service: &NodeService, metrics: &mut Vec<Metric>) {
    let configuration = &service.peers.view().configuration;
    let version = (configuration.id().epoch() > 0)
        .then(|| sample(&[("version", &configuration.version().to_string())], 1));
    metrics.push(catalog::CLUSTER_VERSION.with_samples(Vec::from_iter(version)));
}

fn requests(service: &NodeService, metrics: &mut Vec<Metric>) {
    let outcomes = &service.coordinator.outcomes;
    let kinds = [
        ("get", &outcomes.gets),
        ("put", &outcomes.puts),
        ("delete", &outcomes.deletes),
        ("register_read", &outcomes.register_reads),
        ("register_change", &outcomes.register_changes),
    ];
    let samples = kinds.into_iter().flat_map(|(kind, outcome)| {
        let OutcomeCounters {
            ok,
            invalid,
            unavailable,
            unknown,
            internal,
            dependency_not_met,
            dependency_lost,
            durations: _,
        } = outcome;
        let named = [
            ("ok", ok),
            ("invalid", invalid),
            ("unavailable", unavailable),
            ("unknown", unknown),
            ("internal", internal),
            ("dependency_not_met", dependency_not_met),
            ("dependency_lost", dependency_lost),
        ];
        named.map(|(outcome, count)| sample(&[("request", kind), ("outcome", outcome)], count.value()))
    });
    metrics.push(catalog::REQUESTS.with_samples(samples.collect()));
    metrics.push(catalog::REQUEST_DURATION.with_samples(
        kinds.iter().flat_map(|(kind, it)| it.durations.samples(&[("request", kind)])).collect(),
    ));
    metrics.push(catalog::REQUESTS_WAITED.with_value(outcomes.waited.value()));
    metrics.push(catalog::REQUESTS_HOPS.with_value(service.coordinator.non_primary_requests.value()));
}

fn staleness(service: &NodeService, metrics: &mut Vec<Metric>) {
    let samples = service.coordinator.staleness(StalenessCounts::reads).into_iter().flat_map(|reads| {
        let counts_by_verdict = [
            ("fresh", reads.verdicts.fresh),
            ("stale", reads.verdicts.stale),
            ("undecided", reads.verdicts.undecided),
            ("unverified", reads.verdicts.unverified),
        ];
        counts_by_verdict.map(|(verdict, count)| {
            sample(&[("bucket", &reads.bucket), ("level", &reads.consistency), ("verdict", verdict)], count)
        })
    });
    metrics.push(catalog::READS.with_samples(samples.collect()));
    metrics.push(catalog::STALE_READ_AGE.with_samples(service.coordinator.staleness(StalenessCounts::ages)));
    let outcomes = &service.coordinator.outcomes;
    let bounded = [("replica", &outcomes.bounded_by_replica), ("quorum", &outcomes.bounded_by_quorum)];
    let samples = bounded.map(|(server, count)| sample(&[("served_by", server)], count.value()));
    metrics.push(catalog::BOUNDED_READS.with_samples(samples.into()));
    metrics
        .push(catalog::SAFE_TIME_REQUESTS.with_value(service.coordinator.safe_times.requests_sent.value()));
}

fn membership(service: &NodeService, metrics: &mut Vec<Metric>) {
    let view = service.peers.view();
    let states = [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left];
    let members = states.map(|state| {
        let count = view.members.values().filter(|it| it.info.state == state).count();
        sample(&[("state", &state.to_string())], count as u64)
    });
    metrics.push(catalog::MEMBERSHIP_MEMBERS.with_samples(members.into()));
    let events = MemberChangeKind::ALL
        .map(|kind| sample(&[("event", &kind.to_string())], service.peers.changes.count(kind)));
    metrics.push(catalog::MEMBERSHIP_EVENTS.with_samples(events.into()));
    if let Some(me) = view.members.get(&service.peers.me) {
        metrics.push(catalog::MEMBERSHIP_INCARNATION.with_value(me.info.incarnation));
    }
}

fn clocks(service: &NodeService, metrics: &mut Vec<Metric>) {
    metrics.push(
        catalog::CLOCK_AGREED.with_value(u64::from(service.context.cluster_time.agreed_ms().is_some())),
    );
    let view = service.peers.view();
    let samples =
        service.context.cluster_time.offsets_ms(service.peers.me).into_iter().map(|(node, ahead_ms)| {
            let direction = if ahead_ms > 0 { "ahead" } else { "behind" };
            sample(&[("member", &view.name(node)), ("direction", direction)], ahead_ms.unsigned_abs())
        });
    metrics.push(catalog::CLOCK_OFFSET.with_samples(samples.collect()));
    metrics.push(catalog::CLOCK_REWRITES.with_value(service.store.counters().lww_rewrites));
}

async fn membership_rejections(service: &NodeService, metrics: &mut Vec<Metric>) {
    // The gossip task has already exited if the node is stopping.
    let Some(stats) = service.peers.gossip_stats().await else { return };
    metrics.push(catalog::MEMBERSHIP_HEALTH.with_value(stats.health.into()));
    let counters = stats.counters;
    let rejected = [
        ("malformed", counters.malformed),
        ("oversized", counters.oversized),
        ("out_of_range", counters.out_of_range),
        ("foreign", counters.foreign),
        ("misdirected", counters.misdirected),
        ("unexpected", counters.unexpected),
        ("stale", counters.stale),
        ("invalid_record", counters.rejected),
    ];
    metrics.push(
        catalog::MEMBERSHIP_REJECTED
            .with_samples(rejected.map(|(reason, count)| sample(&[("reason", reason)], count)).into()),
    );
}

fn transport(service: &NodeService, metrics: &mut Vec<Metric>) {
    let each = |value: &dyn Fn(&Endpoint) -> u64| {
        let samples = service
            .listeners
            .endpoints
            .iter()
            .map(|endpoint| sample(&[("channel", endpoint.channel.label())], value(endpoint)));
        samples.collect::<Vec<_>>()
    };
    metrics.push(catalog::TRANSPORT_CONNECTIONS.with_samples(each(&|it| it.quic.open_connections() as u64)));
    metrics.push(catalog::CERTIFICATE_EXPIRY.with_samples(each(&|it| it.expires().as_secs())));
    metrics.push(
        catalog::TRANSPORT_HANDSHAKES_FAILED.with_samples(each(&|it| it.rejections.handshakes.value())),
    );
    metrics.push(
        catalog::TRANSPORT_CONNECTIONS_REJECTED.with_samples(each(&|it| it.rejections.connections.value())),
    );
    metrics.push(catalog::TRANSPORT_REQUESTS_REJECTED.with_value(service.listeners.gate.rejected.value()));
    metrics.push(catalog::STALLED_WRITES.with_value(service.context.stalls.rejected_writes()));
    let drops =
        |endpoint: &Endpoint| Some(sample(&[("channel", endpoint.channel.label())], endpoint.drops()?));
    metrics.push(
        catalog::TRANSPORT_UDP_DROPS
            .with_samples(service.listeners.endpoints.iter().filter_map(drops).collect()),
    );
    let datagrams = &service.listeners.datagrams;
    let samples =
        [("sent", &datagrams.sent), ("received", &datagrams.received), ("dropped", &datagrams.dropped)];
    metrics.push(
        catalog::TRANSPORT_DATAGRAMS
            .with_samples(samples.map(|(event, count)| sample(&[("event", event)], count.value())).into()),
    );
}

fn access(service: &NodeService, metrics: &mut Vec<Metric>) {
    let authorizer = &service.access.authorizer;
    let expiry = authorizer.policy().ok().and_then(|policy| {
        let active =
            policy.credentials(authorizer.now_ms()).filter(|it| it.status == CredentialStatus::Active);
        Some(sample(&[], active.filter_map(|it| it.expires_at_ms).min()? / 1000))
    });
    metrics.push(catalog::CREDENTIAL_EXPIRY.with_samples(Vec::from_iter(expiry)));
    let secrets = service.listeners.endpoints[0].sources().secret_fingerprints();
    let combined = secrets.into_iter().reduce(|presented, other| presented.rotate_left(1) ^ other);
    metrics.push(
        catalog::SECRET_FINGERPRINT
            .with_samples(Vec::from_iter(combined.map(|hash| sample(&[], hash.into())))),
    );
}

fn ring(service: &NodeService, metrics: &mut Vec<Metric>) {
    metrics.push(catalog::READY.with_value(service.check_ready().is_ok().into()));
    let view = service.peers.view();
    let unreachable = view.configuration.current_members().filter(|&member| !view.is_reachable(member));
    metrics.push(catalog::RING_MEMBERS_UNREACHABLE.with_value(unreachable.count() as u64));
    let links = service.peers.last_link_measurements();
    let states = [
        ("healthy", LinkState::Healthy),
        ("lossy", LinkState::Lossy),
        ("failing", LinkState::Failing),
        ("unknown", LinkState::Unknown),
    ];
    let count = |(name, state)| {
        sample(&[("state", name)], links.iter().filter(|link| link.state == state).count() as u64)
    };
    metrics.push(catalog::LINKS.with_samples(states.map(count).into()));
    let report = service.topology.own_report();
    metrics.push(catalog::RING_EPOCH.with_value(report.configuration_id.epoch()));
    metrics.push(catalog::RING_PARTITIONS_INCOMING.with_value(count_partitions(report.incoming.into_keys())));
    let outgoing = service.topology.outgoing_groups(&view);
    metrics.push(catalog::RING_PARTITIONS_OUTGOING.with_value(count_partitions(outgoing)));
    metrics.push(catalog::RING_KEYS_DROPPED.with_value(service.repair.counters.keys_dropped.value()));
}

fn registers(service: &NodeService, metrics: &mut Vec<Metric>) {
    metrics.push(catalog::REGISTER_ROUNDS.with_value(service.registers.paxos.rounds.value()));
    metrics.push(catalog::REGISTER_PURGED.with_value(service.registers.acceptor.collected.value()));
    let pending = service.topology.pending_acceptors().into_iter().map(|it| it.group);
    metrics.push(catalog::REGISTER_STATE_TRANSFERS_PENDING.with_value(count_partitions(pending)));
}

fn repair(service: &NodeService, metrics: &mut Vec<Metric>) {
    let counters = &service.repair.counters;
    metrics.push(catalog::REPAIR_READ_REPAIRS.with_value(service.coordinator.read_repairs.value()));
    metrics.push(catalog::REPAIR_ROUNDS.with_value(counters.rounds.value()));
    metrics.push(catalog::REPAIR_KEYS.with_value(counters.keys_repaired.value()));
}

fn hints(service: &NodeService, metrics: &mut Vec<Metric>) {
    let view = service.peers.view();
    let backlogs = service.store.backlogs();
    let now_ms = service.context.cluster_time.now_ms();
    let each = |value: &dyn Fn(&HintBacklog) -> u64| {
        let samples = backlogs
            .iter()
            .map(|backlog| sample(&[("target", &view.name(NodeId(backlog.target)))], value(backlog)));
        samples.collect::<Vec<_>>()
    };
    metrics.push(catalog::HINTS_STORED.with_samples(each(&|it| it.hints)));
    metrics.push(catalog::HINTS_STORED_BYTES.with_samples(each(&|it| it.bytes)));
    metrics
        .push(catalog::HINTS_OLDEST_AGE.with_samples(each(&|it| now_ms.saturating_sub(it.oldest_ms) / 1000)));
    metrics.push(catalog::HINTS_DUE.with_value(service.repair.deliverable_hints()));
    metrics.push(catalog::HINTS_DELIVERED.with_value(service.repair.counters.hints_delivered.value()));
}

fn anti_entropy(service: &NodeService, metrics: &mut Vec<Metric>) {
    let counters = &service.repair.counters;
    metrics.push(catalog::REPAIR_BYTES.with_value(counters.bytes.value()));
    metrics.push(catalog::REPAIR_ROUND_TRIPS.with_value(counters.round_trips.value()));
    if let Some(age) = service.repair.exchange_status.longest_unsynced_secs(owned_pairs(&service.repair)) {
        metrics.push(catalog::ANTI_ENTROPY_OLDEST_CLEAN_AGE.with_value(age));
    }
    let scrubbed = service.store.scrub_stats();
    metrics.push(catalog::SCRUB_KEYS.with_value(scrubbed.keys));
    let remaining = scrubbed.keys_in_pass.map_or(0, |checked| service.store.len().saturating_sub(checked));
    metrics.push(catalog::SCRUB_KEYS_REMAINING.with_value(remaining));
    metrics.push(catalog::SCRUB_ROUNDS.with_value(scrubbed.passes));
    metrics.push(catalog::SCRUB_LEAVES_REBUILT.with_value(scrubbed.mismatched));
}

fn storage(service: &NodeService, metrics: &mut Vec<Metric>) {
    metrics.push(catalog::STORAGE_WRITABLE.with_value(service.store.admit().is_ok().into()));
    metrics.push(catalog::STORAGE_SIBLINGS_MAX.with_value(service.replica.peak_siblings.value()));
    let counters = service.store.counters();
    metrics.push(catalog::STORAGE_DELTAS.with_value(service.replica.deltas.value()));
    metrics.push(catalog::STORAGE_KEYS.with_value(service.store.len()));
    metrics.push(catalog::STORAGE_TOMBSTONES.with_value(service.store.tombstones()));
    let (view, counts) = (service.peers.view(), service.store.key_counts());
    let by_bucket = |count: fn(&KeyCounts) -> u64| {
        let buckets = view.configuration.buckets().iter().filter(|bucket| bucket.kind.has_siblings());
        buckets
            .map(|it| sample(&[("bucket", &it.name)], counts.get(&bucket_id(it)).map_or(0, count)))
            .collect()
    };
    metrics.push(catalog::STORAGE_RETAINED_DELETES.with_samples(by_bucket(|counts| counts.retained)));
    metrics.push(catalog::STORAGE_CONFLICTS.with_samples(by_bucket(|counts| counts.in_conflict)));
    metrics.push(
        catalog::STORAGE_TOMBSTONES_PURGED.with_value(service.repair.counters.tombstones_purged.value()),
    );
    metrics.push(catalog::STORAGE_CORRUPT_RECORDS.with_value(counters.corrupt_records));
    metrics.push(catalog::STORAGE_DUPLICATE_DOTS.with_value(counters.reused_dots));
    metrics.push(catalog::STORAGE_ACTOR_CHANGES.with_value(counters.actor_renewals));
}

fn sizes(service: &NodeService, metrics: &mut Vec<Metric>) {
    let (view, NodeSizes { stored, free_bytes }) = (service.peers.view(), service.own_sizes());
    let by_bucket = |field: fn(&DataSize) -> u64| {
        let of_bucket = |bucket: &Bucket| {
            sample(&[("bucket", &bucket.name)], stored.buckets.get(&bucket_id(bucket)).map_or(0, field))
        };
        view.configuration.buckets().iter().map(of_bucket).collect()
    };
    metrics.push(catalog::BUCKET_KEYS.with_samples(by_bucket(|size| size.keys)));
    metrics.push(catalog::BUCKET_BYTES.with_samples(by_bucket(|size| size.bytes)));
    metrics.push(catalog::STORAGE_RECOUNTING.with_value(stored.is_estimate.into()));
    metrics.push(
        catalog::STORAGE_FREE_BYTES.with_samples(Vec::from_iter(free_bytes.map(|bytes| sample(&[], bytes)))),
    );
}

fn caches_and_engine(service: &NodeService, metrics: &mut Vec<Metric>) {
    let StoreStatistics { key_cache_hits, key_cache_misses, engine } = service.store.statistics();
    let lookups = [
        ("key", "hit", key_cache_hits),
        ("key", "miss", key_cache_misses),
        ("block", "hit", engine.block_cache_hits),
        ("block", "miss", engine.block_cache_misses),
    ];
    let lookups =
        lookups.map(|(cache, result, count)| sample(&[("cache", cache), ("result", result)], count));
    metrics.push(catalog::STORAGE_CACHE_LOOKUPS.with_samples(lookups.into()));
    let prefetcher = &service.context.prefetcher;
    metrics.push(
        catalog::STORAGE_READ_WAIT
            .with_value(u64::try_from(prefetcher.blocked_time().as_millis()).unwrap_or(u64::MAX)),
    );
    metrics.push(catalog::STORAGE_WAITING_REQUESTS.with_value(prefetcher.parked() as u64));
    metrics.push(
        catalog::STORAGE_SYNC_DURATION.with_samples(service.metric_sources.sync_durations.samples(&[])),
    );
    metrics.push(catalog::STORAGE_FLUSHES.with_value(engine.flushes));
    metrics.push(catalog::STORAGE_COMPACTIONS.with_value(engine.compactions));
    metrics.push(catalog::STORAGE_LEVEL0_FILES.with_value(engine.level0_files));
    metrics.push(catalog::STORAGE_SSTABLE_BYTES.with_value(engine.sstable_bytes));
    metrics.push(catalog::STORAGE_RECLAIMABLE_BYTES.with_value(engine.reclaimable_bytes));
}

fn background(service: &NodeService, metrics: &mut Vec<Metric>) {
    let budget = &service.context.background;
    metrics.push(catalog::BACKGROUND_WORK.with_value(budget.worked.total_ms()));
    let throttled = [("requests", &budget.throttled), ("bandwidth", &service.repair.bandwidth().throttled)];
    let throttled = throttled.map(|(limit, time)| sample(&[("limit", limit)], time.total_ms()));
    metrics.push(catalog::BACKGROUND_THROTTLED.with_samples(throttled.into()));
}

fn queues(service: &NodeService, metrics: &mut Vec<Metric>) {
    let loads = service.queue_loads();
    let each = |value: &dyn Fn(&QueueLoad) -> u64| {
        loads.iter().map(|load| sample(&[("queue", load.name)], value(load))).collect::<Vec<_>>()
    };
    metrics.push(catalog::QUEUE_HIGH_WATER.with_samples(each(&|it| it.high_water)));
    metrics.push(catalog::QUEUE_BOUND.with_samples(each(&|it| it.bound)));
}

impl NodeService {
    /// Returns the node's bounded queues with their high-water marks.
    pub(crate) fn queue_loads(&self) -> Vec<QueueLoad> {
        let load = |name, high_water: &HighWaterMark, bound: usize| QueueLoad {
            name,
            high_water: high_water.value(),
            bound: bound as u64,
        };
        let queues = &self.context.queues;
        // The requests in flight still get their responses when a full queue stops further requests.
        let responses = frame::QUEUE_MAX + serve::REQUESTS_PER_STREAM_MAX;
        let (hints, hints_bound) = self.store.hint_bytes();
        vec![
            load("gossip inputs", &queues.gossip_inputs, gossip::INPUTS_MAX),
            load("gossip datagrams", &queues.datagrams, gossip::DATAGRAMS_MAX),
            load("request frames, per stream", &queues.request_frames, frame::QUEUED_CALLS_MAX),
            load("response frames, per stream", &queues.response_frames, responses),
            load("requests in flight, per stream", &queues.requests, serve::REQUESTS_PER_STREAM_MAX),
            QueueLoad { name: "bytes of hints, per target", high_water: hints, bound: hints_bound },
        ]
    }
}
