//! The node's metrics: their names, order and help texts. Values are collected from the components on each
//! request.

use chinwag_membership::NodeId;
use chinwag_protocol::metrics::{Metric, MetricKind, MetricSample, sample};
use chinwag_protocol::wire::{MemberChangeKind, MemberState};
use chinwag_storage::HintBacklog;

use super::NodeService;
use crate::cluster::gossip;
use crate::coordinator::StalenessCounts;
use crate::coordinator::outcomes::OutcomeCounters;
use crate::counters::{HighWaterMark, QueueLoad};
use crate::repair::anti_entropy::owned_pairs;
use crate::transport::endpoint::Endpoint;
use crate::transport::serve;

/// Collects all metrics of a node, in a fixed order.
pub(crate) async fn metrics(service: &NodeService) -> Vec<Metric> {
    let mut metrics = MetricsBuilder::default();
    requests(service, &mut metrics);
    staleness(service, &mut metrics);
    membership(service, &mut metrics);
    clocks(service, &mut metrics);
    membership_rejections(service, &mut metrics).await;
    transport(service, &mut metrics);
    ring(service, &mut metrics);
    registers(service, &mut metrics);
    repair(service, &mut metrics);
    hints(service, &mut metrics);
    anti_entropy(service, &mut metrics);
    storage(service, &mut metrics);
    queues(service, &mut metrics);
    metrics.0
}

fn requests(service: &NodeService, metrics: &mut MetricsBuilder) {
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
    metrics.counters(
        "chinwag_requests_total",
        "Requests of clients that this member answered, by how they came out.",
        samples.collect(),
    );
    metrics.add(
        "chinwag_request_duration_seconds",
        "From taking a client's request in hand to answering it.",
        MetricKind::Histogram,
        kinds.iter().flat_map(|(kind, it)| it.durations.samples(&[("request", kind)])).collect(),
    );
    metrics.counter(
        "chinwag_requests_waited_total",
        "Reads of sessions that were answered after they had waited for what they depend on.",
        outcomes.waited.value(),
    );
    metrics.counter(
        "chinwag_requests_hops_total",
        "Requests of clients for keys that this member does not own, and had to ask others for: programs that go on asking find \
         the owners, unless they cannot reach them.",
        service.coordinator.non_primary_requests.value(),
    );
}

fn staleness(service: &NodeService, metrics: &mut MetricsBuilder) {
    let samples = service.coordinator.staleness(StalenessCounts::reads).into_iter().flat_map(|reads| {
        let counts_by_verdict = [
            ("fresh", reads.verdicts.fresh),
            ("stale", reads.verdicts.stale),
            ("unverified", reads.verdicts.unverified),
        ];
        counts_by_verdict.map(|(verdict, count)| {
            sample(&[("bucket", &reads.bucket), ("level", &reads.level), ("verdict", verdict)], count)
        })
    });
    metrics.counters("chinwag_reads_total", "Gets that this member answered; stale: a later reply held more; unverified: none did, but not all owners replied.", samples.collect());
    metrics.add(
        "chinwag_stale_read_age_seconds",
        "How long before a stale get the oldest version that it missed was written.",
        MetricKind::Histogram,
        service.coordinator.staleness(StalenessCounts::ages),
    );
}

fn membership(service: &NodeService, metrics: &mut MetricsBuilder) {
    let view = service.peers.view();
    let states = [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left];
    let members = states.map(|state| {
        let count = view.members.values().filter(|it| it.info.state == state).count();
        sample(&[("state", &state.to_string())], count as u64)
    });
    metrics.gauges(
        "chinwag_membership_members",
        "Members this one knows, itself included, by what it believes of them.",
        members.into(),
    );
    let events = MemberChangeKind::ALL
        .map(|kind| sample(&[("event", &kind.to_string())], service.peers.changes.count(kind)));
    metrics.counters(
        "chinwag_membership_events_total",
        "What became of members in this one's view; accused: others gave this member up, and it refuted that.",
        events.into(),
    );
    if let Some(me) = view.members.get(&service.peers.me) {
        metrics.gauge(
            "chinwag_membership_incarnation",
            "How often this member has refuted a rumour of its death since its start.",
            me.info.incarnation,
        );
    }
}

fn clocks(service: &NodeService, metrics: &mut MetricsBuilder) {
    metrics.gauge(
        "chinwag_clock_agreed",
        "Whether this member goes by a time that it agreed on with others (1), or by its own clock (0).",
        u64::from(service.context.cluster_time.agreed_ms().is_some()),
    );
    let view = service.peers.view();
    let samples =
        service.context.cluster_time.offsets_ms(service.peers.me).into_iter().map(|(node, ahead_ms)| {
            let way = if ahead_ms > 0 { "ahead" } else { "behind" };
            sample(&[("member", &view.name(node)), ("way", way)], ahead_ms.unsigned_abs())
        });
    metrics.gauges(
        "chinwag_clock_offset_milliseconds",
        "How far each member's wall clock is off the time that most of them show, or off this member's while too few can tell.",
        samples.collect(),
    );
    metrics.counter(
        "chinwag_clock_written_again_total",
        "Versions in buckets of kind lww that were written again here, as one from a clock that was ahead would have taken \
         their place.",
        service.store.counters().lww_rewrites,
    );
}

async fn membership_rejections(service: &NodeService, metrics: &mut MetricsBuilder) {
    // The gossip task has already exited if the node is stopping.
    let Some(stats) = service.peers.gossip_stats().await else { return };
    metrics.gauge(
        "chinwag_membership_health",
        "Doubts this member has of itself, from 0 (none): it misses answers that others get.",
        stats.health.into(),
    );
    let counters = stats.counters;
    let rejected = [
        ("malformed", counters.malformed),
        ("oversized", counters.oversized),
        ("absurd", counters.out_of_range),
        ("foreign", counters.foreign),
        ("misdirected", counters.misdirected),
        ("unexpected", counters.unexpected),
        ("stale", counters.stale),
        ("unfit", counters.rejected),
    ];
    metrics.counters(
        "chinwag_membership_refused_total",
        "Messages and news of the membership protocol that were not taken in: not readable, longer than any, of values no \
         member has, of a cluster founded otherwise, for another member, answers nobody waits for, news older than what \
         is known, members and records that break a rule.",
        rejected.map(|(reason, count)| sample(&[("reason", reason)], count)).into(),
    );
}

fn transport(service: &NodeService, metrics: &mut MetricsBuilder) {
    let each = |value: &dyn Fn(&Endpoint) -> u64| {
        let samples = service
            .listeners
            .endpoints
            .iter()
            .map(|endpoint| sample(&[("channel", endpoint.channel.label())], value(endpoint)));
        samples.collect::<Vec<_>>()
    };
    metrics.gauges(
        "chinwag_transport_connections",
        "QUIC connections that are open, of members and clients (data) and of members (gossip).",
        each(&|it| it.quic.open_connections() as u64),
    );
    metrics.gauges(
        "chinwag_certificate_expiry_timestamp_seconds",
        "When the member's certificate ends, since 1970. It mints a new one every 30 days.",
        each(&|it| it.expires().as_secs()),
    );
    metrics.counters( "chinwag_transport_handshakes_failed_total",
        "Incoming connections that did not complete their handshake: strangers have no certificate of the cluster.",
        each(&|it| it.rejections.handshakes.value()),
    );
    metrics.counters(
        "chinwag_transport_connections_refused_total",
        "Connections that were closed because something came over them that has no place there.",
        each(&|it| it.rejections.connections.value()),
    );
    metrics.counter(
        "chinwag_transport_requests_refused_total",
        "Requests of clients that were refused because as much was under way as the memory allows.",
        service.listeners.endpoints.iter().map(|it| it.rejections.requests.value()).sum(),
    );
    let drops =
        |endpoint: &Endpoint| Some(sample(&[("channel", endpoint.channel.label())], endpoint.drops()?));
    metrics.counters(
        "chinwag_transport_udp_drops_total",
        "Datagrams that Linux dropped because the socket's buffer was full: raise net.core.rmem_max.",
        service.listeners.endpoints.iter().filter_map(drops).collect(),
    );
    let datagrams = &service.listeners.datagrams;
    let samples =
        [("sent", &datagrams.sent), ("received", &datagrams.received), ("dropped", &datagrams.dropped)];
    metrics.counters(
        "chinwag_transport_datagrams_total",
        "Gossip datagrams that were sent, received, or dropped here because a queue was full or they were too long.",
        samples.map(|(what, count)| sample(&[("what", what)], count.value())).into(),
    );
}

fn ring(service: &NodeService, metrics: &mut MetricsBuilder) {
    let report = service.topology.own_report();
    metrics.gauge(
        "chinwag_ring_epoch",
        "Of the newest configuration that this member knows.",
        report.configuration_id.epoch(),
    );
    metrics.gauge(
        "chinwag_ring_partitions_to_fill",
        "Partitions that this member owns and has yet to compare with all their other owners.",
        report.incoming.len() as u64,
    );
    metrics.gauge(
        "chinwag_ring_partitions_to_hand_over",
        "Partitions that this member holds and no longer owns.",
        report.outgoing,
    );
    metrics.counter(
        "chinwag_ring_keys_dropped_total",
        "Keys that this member deleted once their new owners had them.",
        service.repair.counters.keys_dropped.value(),
    );
}

fn registers(service: &NodeService, metrics: &mut MetricsBuilder) {
    metrics.counter("chinwag_register_rounds_total", "Times this member asked the owners of a register: more than one for each request means that members compete for keys.", service.registers.paxos.rounds.value());
    metrics.counter(
        "chinwag_register_forgotten_total",
        "Registers without a value of which this member has dropped its record.",
        service.registers.acceptor.collected.value(),
    );
    metrics.gauge(
        "chinwag_register_partitions_to_refill",
        "Partitions on whose registers this member does not vote until it has copied them.",
        service.topology.pending_acceptors().len() as u64,
    );
}

fn repair(service: &NodeService, metrics: &mut MetricsBuilder) {
    let counters = &service.repair.counters;
    metrics.counter(
        "chinwag_repair_read_repairs_total",
        "Key states handed to a replica that a read found lagging.",
        service.coordinator.read_repairs.value(),
    );
    metrics.counter(
        "chinwag_repair_rounds_total",
        "Rounds of anti-entropy that this member opened.",
        counters.rounds.value(),
    );
    metrics.counter(
        "chinwag_repair_keys_total",
        "Key states that anti-entropy changed here, but for tombstones that went.",
        counters.keys_repaired.value(),
    );
}

fn hints(service: &NodeService, metrics: &mut MetricsBuilder) {
    let view = service.peers.view();
    let backlogs = service.store.backlogs();
    let now_ms = service.context.now_ms();
    let each = |value: &dyn Fn(&HintBacklog) -> u64| {
        let samples = backlogs
            .iter()
            .map(|backlog| sample(&[("target", &view.name(NodeId(backlog.target)))], value(backlog)));
        samples.collect::<Vec<_>>()
    };
    metrics.gauges(
        "chinwag_hints_parked",
        "Writes kept for a member that missed them.",
        each(&|it| it.hints),
    );
    metrics.gauges("chinwag_hints_parked_bytes", "What they take on disk.", each(&|it| it.bytes));
    metrics.gauges(
        "chinwag_hints_oldest_age_seconds",
        "How long the oldest of them has waited.",
        each(&|it| now_ms.saturating_sub(it.oldest_ms) / 1000),
    );
    metrics.gauge(
        "chinwag_hints_due",
        "Hints for members that are believed alive: they are being delivered, or cannot be.",
        service.repair.deliverable_hints(),
    );
    metrics.counter(
        "chinwag_hints_delivered_total",
        "Hints delivered to a member that came back.",
        service.repair.counters.hints_delivered.value(),
    );
}

fn anti_entropy(service: &NodeService, metrics: &mut MetricsBuilder) {
    let counters = &service.repair.counters;
    metrics.counter(
        "chinwag_repair_bytes_total",
        "Bytes of exchanges that this member opened, in both directions.",
        counters.bytes.value(),
    );
    metrics.counter(
        "chinwag_repair_round_trips_total",
        "Round trips of exchanges that this member opened.",
        counters.round_trips.value(),
    );
    if let Some(age) = service.repair.exchange_status.longest_unsynced_secs(owned_pairs(&service.repair)) {
        metrics.gauge(
            "chinwag_anti_entropy_oldest_clean_age_seconds",
            "Since when some partition was not found equal to another owner's.",
            age,
        );
    }
    let scrubbed = service.store.scrub_stats();
    metrics.counter(
        "chinwag_scrub_keys_total",
        "Records read by the scrubber, which looks for rot.",
        scrubbed.keys,
    );
    metrics.counter(
        "chinwag_scrub_rounds_total",
        "Times the scrubber has read every record.",
        scrubbed.passes,
    );
    metrics.counter(
        "chinwag_scrub_drifted_total",
        "Leaves of trees that did not say what the records say; each was set right.",
        scrubbed.mismatched,
    );
}

fn storage(service: &NodeService, metrics: &mut MetricsBuilder) {
    metrics.gauge(
        "chinwag_storage_siblings_most",
        "The most siblings of a key that a put has left here since the start: many mean that a program does not reconcile.",
        service.replica.peak_siblings.value(),
    );
    let counters = service.store.counters();
    metrics.counter(
        "chinwag_storage_deltas_total",
        "Writes that came as one version, without the siblings that were here already.",
        service.replica.deltas.value(),
    );
    metrics.gauge("chinwag_storage_keys", "Keys with a record, deleted ones included.", service.store.len());
    metrics.gauge(
        "chinwag_storage_tombstones",
        "Deleted keys that still have a record: not all owners are known to have seen the delete.",
        service.store.tombstones(),
    );
    metrics.counter(
        "chinwag_storage_tombstones_purged_total",
        "Records of deleted keys removed, all owners having seen the delete.",
        service.repair.counters.tombstones_purged.value(),
    );
    metrics.counter(
        "chinwag_storage_bad_records_total",
        "Records found damaged; each counts as absent until another replica fills it in.",
        counters.corrupt_records,
    );
    metrics.counter(
        "chinwag_storage_skewed_dots_total",
        "Versions met with two contents: a data directory was used twice. Nothing is lost; look who.",
        counters.reused_dots,
    );
    metrics.counter(
        "chinwag_storage_actors_drawn_total",
        "New actors taken because this store had forgotten something it once wrote.",
        counters.actor_renewals,
    );
}

fn queues(service: &NodeService, metrics: &mut MetricsBuilder) {
    let loads = service.queue_loads();
    let each = |value: &dyn Fn(&QueueLoad) -> u64| {
        loads.iter().map(|load| sample(&[("queue", load.name)], value(load))).collect::<Vec<_>>()
    };
    metrics.gauges(
        "chinwag_queue_high_water",
        "The most that ever waited at once in a bounded queue of this kind.",
        each(&|it| it.high_water),
    );
    metrics.gauges(
        "chinwag_queue_bound",
        "The most that may wait: a full queue blocks whoever has more for it, or drops what comes.",
        each(&|it| it.bound),
    );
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
        let frames = chinwag_protocol::frame::QUEUE_MAX;
        let (hints, hints_bound) = self.store.hint_bytes();
        vec![
            load("gossip inputs", &queues.gossip_inputs, gossip::INPUTS_MAX),
            load("gossip datagrams", &queues.datagrams, gossip::DATAGRAMS_MAX),
            load("frames of calls, per stream", &queues.request_frames, frames),
            load("frames of answers, per stream", &queues.response_frames, frames),
            load("requests under way, per stream", &queues.requests, serve::REQUESTS_PER_STREAM_MAX),
            QueueLoad { name: "bytes of hints, per target", high_water: hints, bound: hints_bound },
        ]
    }
}

/// A builder for the list of metrics.
#[derive(Debug, Default)]
struct MetricsBuilder(Vec<Metric>);

impl MetricsBuilder {
    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help, vec![sample(&[], value)]);
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.gauges(name, help, vec![sample(&[], value)]);
    }

    fn counters(&mut self, name: &str, help: &str, samples: Vec<MetricSample>) {
        self.add(name, help, MetricKind::Counter, samples);
    }

    fn gauges(&mut self, name: &str, help: &str, samples: Vec<MetricSample>) {
        self.add(name, help, MetricKind::Gauge, samples);
    }

    fn add(&mut self, name: &str, help: &str, kind: MetricKind, samples: Vec<MetricSample>) {
        self.0.push(Metric { name: name.to_owned(), help: help.to_owned(), kind, samples });
    }
}
