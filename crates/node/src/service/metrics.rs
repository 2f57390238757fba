//! What a member counts and measures of itself, gathered when somebody asks, from where each number lives. Owns the
//! metrics' names, their order and what is said of them.

use chinwag_membership::NodeId;
use chinwag_protocol::metrics::{Metric, MetricKind, Sample, sample};
use chinwag_protocol::wire::{ChangeKind, MemberState};
use chinwag_storage::Backlog;

use super::Member;
use crate::cluster::gossip;
use crate::count::{HighWater, QueueLoad};
use crate::repair::anti_entropy::owned_pairs;
use crate::requests::StalenessCounts;
use crate::requests::outcomes::Outcome;
use crate::transport::endpoint::Endpoint;
use crate::transport::serve;

/// All metrics of a member, in an order that never changes.
pub(crate) async fn metrics(member: &Member) -> Vec<Metric> {
    let mut metrics = Metrics::default();
    requests(member, &mut metrics);
    staleness(member, &mut metrics);
    membership(member, &mut metrics);
    clocks(member, &mut metrics);
    refused(member, &mut metrics).await;
    transport(member, &mut metrics);
    ring(member, &mut metrics);
    registers(member, &mut metrics);
    repair(member, &mut metrics);
    hints(member, &mut metrics);
    anti_entropy(member, &mut metrics);
    storage(member, &mut metrics);
    queues(member, &mut metrics);
    metrics.0
}

fn requests(member: &Member, metrics: &mut Metrics) {
    let outcomes = &member.requests.outcomes;
    let kinds = [
        ("get", &outcomes.gets),
        ("put", &outcomes.puts),
        ("delete", &outcomes.deletes),
        ("register_read", &outcomes.register_reads),
        ("register_change", &outcomes.register_changes),
    ];
    let samples = kinds.into_iter().flat_map(|(kind, outcome)| {
        let Outcome {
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
        member.requests.hops.value(),
    );
}

fn staleness(member: &Member, metrics: &mut Metrics) {
    let samples = member.requests.staleness(StalenessCounts::reads).into_iter().flat_map(|it| {
        let counts = [
            ("fresh", it.verdicts.fresh),
            ("stale", it.verdicts.stale),
            ("unverified", it.verdicts.unverified),
        ];
        counts.map(|(verdict, count)| {
            sample(&[("bucket", &it.bucket), ("level", &it.level), ("verdict", verdict)], count)
        })
    });
    metrics.counters("chinwag_reads_total", "Gets that this member answered; stale: a later reply held more; unverified: none did, but not all owners replied.", samples.collect());
    metrics.add(
        "chinwag_stale_read_age_seconds",
        "How long before a stale get the oldest version that it missed was written.",
        MetricKind::Histogram,
        member.requests.staleness(StalenessCounts::ages),
    );
}

fn membership(member: &Member, metrics: &mut Metrics) {
    let view = member.cluster.view();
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
    let events = ChangeKind::ALL
        .map(|kind| sample(&[("event", &kind.to_string())], member.cluster.changes.count(kind)));
    metrics.counters(
        "chinwag_membership_events_total",
        "What became of members in this one's view; accused: others gave this member up, and it refuted that.",
        events.into(),
    );
    if let Some(me) = view.members.get(&member.cluster.me) {
        metrics.gauge(
            "chinwag_membership_incarnation",
            "How often this member has refuted a rumour of its death since its start.",
            me.info.incarnation,
        );
    }
}

fn clocks(member: &Member, metrics: &mut Metrics) {
    metrics.gauge(
        "chinwag_clock_agreed",
        "Whether this member goes by a time that it agreed on with others (1), or by its own clock (0).",
        u64::from(member.ambient.clocks.agreed().is_some()),
    );
    let view = member.cluster.view();
    let samples = member.ambient.clocks.offsets(member.cluster.me).into_iter().map(|(member, ahead)| {
        let way = if ahead > 0 { "ahead" } else { "behind" };
        sample(&[("member", &view.name(member)), ("way", way)], ahead.unsigned_abs())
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
        member.store.counters().written_again,
    );
}

async fn refused(member: &Member, metrics: &mut Metrics) {
    // A member that stops has no machine to ask any more.
    let Some(report) = member.cluster.report().await else { return };
    metrics.gauge(
        "chinwag_membership_health",
        "Doubts this member has of itself, from 0 (none): it misses answers that others get.",
        report.health.into(),
    );
    let counters = report.counters;
    let refused = [
        ("malformed", counters.malformed),
        ("oversized", counters.oversized),
        ("absurd", counters.absurd),
        ("foreign", counters.foreign),
        ("misdirected", counters.misdirected),
        ("unexpected", counters.unexpected),
        ("stale", counters.stale),
        ("unfit", counters.refused),
    ];
    metrics.counters(
        "chinwag_membership_refused_total",
        "Messages and news of the membership protocol that were not taken in: not readable, longer than any, of values no \
         member has, of a cluster founded otherwise, for another member, answers nobody waits for, news older than what \
         is known, members and records that break a rule.",
        refused.map(|(reason, count)| sample(&[("reason", reason)], count)).into(),
    );
}

fn transport(member: &Member, metrics: &mut Metrics) {
    let each = |value: &dyn Fn(&Endpoint) -> u64| {
        let samples =
            member.doors.endpoints.iter().map(|it| sample(&[("channel", it.channel.label())], value(it)));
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
        each(&|it| it.turned_away.handshakes.value()),
    );
    metrics.counters(
        "chinwag_transport_connections_refused_total",
        "Connections that were closed because something came over them that has no place there.",
        each(&|it| it.turned_away.connections.value()),
    );
    metrics.counter(
        "chinwag_transport_requests_refused_total",
        "Requests of clients that were refused because as much was under way as the memory allows.",
        member.doors.endpoints.iter().map(|it| it.turned_away.requests.value()).sum(),
    );
    let drops = |it: &Endpoint| Some(sample(&[("channel", it.channel.label())], it.drops()?));
    metrics.counters(
        "chinwag_transport_udp_drops_total",
        "Datagrams that Linux dropped because the socket's buffer was full: raise net.core.rmem_max.",
        member.doors.endpoints.iter().filter_map(drops).collect(),
    );
    let datagrams = &member.doors.datagrams;
    let samples =
        [("sent", &datagrams.sent), ("received", &datagrams.received), ("dropped", &datagrams.dropped)];
    metrics.counters(
        "chinwag_transport_datagrams_total",
        "Gossip datagrams that were sent, received, or dropped here because a queue was full or they were too long.",
        samples.map(|(what, count)| sample(&[("what", what)], count.value())).into(),
    );
}

fn ring(member: &Member, metrics: &mut Metrics) {
    let report = member.cluster.own_report();
    metrics.gauge(
        "chinwag_ring_epoch",
        "Of the newest configuration that this member knows.",
        report.version.epoch(),
    );
    metrics.gauge(
        "chinwag_ring_partitions_to_fill",
        "Partitions that this member owns and has yet to compare with all their other owners.",
        report.to_fill.len() as u64,
    );
    metrics.gauge(
        "chinwag_ring_partitions_to_hand_over",
        "Partitions that this member holds and no longer owns.",
        report.to_hand_over,
    );
    metrics.counter(
        "chinwag_ring_keys_dropped_total",
        "Keys that this member deleted once their new owners had them.",
        member.repair.counts.keys_dropped.value(),
    );
}

fn registers(member: &Member, metrics: &mut Metrics) {
    metrics.counter("chinwag_register_rounds_total", "Times this member asked the owners of a register: more than one for each request means that members compete for keys.", member.requests.voting.rounds.value());
    metrics.counter(
        "chinwag_register_forgotten_total",
        "Registers without a value of which this member has dropped its record.",
        member.replica.registers.forgotten.value(),
    );
    metrics.gauge(
        "chinwag_register_partitions_to_refill",
        "Partitions on whose registers this member does not vote until it has copied them.",
        member.cluster.unseated().len() as u64,
    );
}

fn repair(member: &Member, metrics: &mut Metrics) {
    let counts = &member.repair.counts;
    metrics.counter(
        "chinwag_repair_read_repairs_total",
        "Key states handed to a replica that a read found lagging.",
        member.requests.read_repairs.value(),
    );
    metrics.counter(
        "chinwag_repair_rounds_total",
        "Rounds of anti-entropy that this member opened.",
        counts.rounds.value(),
    );
    metrics.counter(
        "chinwag_repair_keys_total",
        "Key states that anti-entropy changed here, but for tombstones that went.",
        counts.keys_repaired.value(),
    );
}

fn hints(member: &Member, metrics: &mut Metrics) {
    let view = member.cluster.view();
    let backlogs = member.store.backlogs();
    let now_ms = member.ambient.now();
    let each = |value: &dyn Fn(&Backlog) -> u64| {
        let samples =
            backlogs.iter().map(|it| sample(&[("target", &view.name(NodeId(it.target)))], value(it)));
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
        each(&|it| now_ms.saturating_sub(it.oldest) / 1000),
    );
    metrics.gauge(
        "chinwag_hints_due",
        "Hints for members that are believed alive: they are being delivered, or cannot be.",
        member.repair.hints_owed(),
    );
    metrics.counter(
        "chinwag_hints_delivered_total",
        "Hints delivered to a member that came back.",
        member.repair.counts.hints_delivered.value(),
    );
}

fn anti_entropy(member: &Member, metrics: &mut Metrics) {
    let counts = &member.repair.counts;
    metrics.counter(
        "chinwag_repair_bytes_total",
        "Bytes of exchanges that this member opened, in both directions.",
        counts.bytes.value(),
    );
    metrics.counter(
        "chinwag_repair_round_trips_total",
        "Round trips of exchanges that this member opened.",
        counts.round_trips.value(),
    );
    if let Some(age) = member.repair.pairs.oldest_clean(owned_pairs(&member.repair)) {
        metrics.gauge(
            "chinwag_anti_entropy_oldest_clean_age_seconds",
            "Since when some partition was not found equal to another owner's.",
            age,
        );
    }
    let scrubbed = member.store.scrubbed();
    metrics.counter(
        "chinwag_scrub_keys_total",
        "Records read by the scrubber, which looks for rot.",
        scrubbed.keys,
    );
    metrics.counter(
        "chinwag_scrub_rounds_total",
        "Times the scrubber has read every record.",
        scrubbed.rounds,
    );
    metrics.counter(
        "chinwag_scrub_drifted_total",
        "Leaves of trees that did not say what the records say; each was set right.",
        scrubbed.drifted,
    );
}

fn storage(member: &Member, metrics: &mut Metrics) {
    metrics.gauge(
        "chinwag_storage_siblings_most",
        "The most siblings of a key that a put has left here since the start: many mean that a program does not reconcile.",
        member.replica.siblings.value(),
    );
    let counters = member.store.counters();
    metrics.counter(
        "chinwag_storage_deltas_total",
        "Writes that came as one version, without the siblings that were here already.",
        member.replica.deltas.value(),
    );
    metrics.gauge("chinwag_storage_keys", "Keys with a record, deleted ones included.", member.store.len());
    metrics.gauge(
        "chinwag_storage_tombstones",
        "Deleted keys that still have a record: not all owners are known to have seen the delete.",
        member.store.tombstones(),
    );
    metrics.counter(
        "chinwag_storage_tombstones_purged_total",
        "Records of deleted keys removed, all owners having seen the delete.",
        member.repair.counts.tombstones_purged.value(),
    );
    metrics.counter(
        "chinwag_storage_bad_records_total",
        "Records found damaged; each counts as absent until another replica fills it in.",
        counters.bad_records,
    );
    metrics.counter(
        "chinwag_storage_skewed_dots_total",
        "Versions met with two contents: a data directory was used twice. Nothing is lost; look who.",
        counters.skewed_dots,
    );
    metrics.counter(
        "chinwag_storage_actors_drawn_total",
        "New actors taken because this store had forgotten something it once wrote.",
        counters.actors_drawn,
    );
}

fn queues(member: &Member, metrics: &mut Metrics) {
    let loads = member.queue_loads();
    let each = |value: &dyn Fn(&QueueLoad) -> u64| {
        loads.iter().map(|it| sample(&[("queue", it.name)], value(it))).collect::<Vec<_>>()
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

impl Member {
    /// Its bounded queues, each with the most that ever waited in it.
    pub(crate) fn queue_loads(&self) -> Vec<QueueLoad> {
        let load = |name, high_water: &HighWater, bound: usize| QueueLoad {
            name,
            high_water: high_water.value(),
            bound: bound as u64,
        };
        let (queues, frames) = (&self.ambient.queues, chinwag_protocol::frame::QUEUE_MAX);
        let (hints, hints_bound) = self.store.hint_bytes();
        vec![
            load("gossip inputs", &queues.gossip_inputs, gossip::INPUTS_MAX),
            load("gossip datagrams", &queues.datagrams, gossip::DATAGRAMS_MAX),
            load("frames of calls, per stream", &queues.calls, frames),
            load("frames of answers, per stream", &queues.answers, frames),
            load("requests under way, per stream", &queues.requests, serve::REQUESTS_PER_STREAM_MAX),
            QueueLoad { name: "bytes of hints, per target", high_water: hints, bound: hints_bound },
        ]
    }
}

/// Metrics in the making.
#[derive(Debug, Default)]
struct Metrics(Vec<Metric>);

impl Metrics {
    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help, vec![sample(&[], value)]);
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.gauges(name, help, vec![sample(&[], value)]);
    }

    fn counters(&mut self, name: &str, help: &str, samples: Vec<Sample>) {
        self.add(name, help, MetricKind::Counter, samples);
    }

    fn gauges(&mut self, name: &str, help: &str, samples: Vec<Sample>) {
        self.add(name, help, MetricKind::Gauge, samples);
    }

    fn add(&mut self, name: &str, help: &str, kind: MetricKind, samples: Vec<Sample>) {
        self.0.push(Metric { name: name.to_owned(), help: help.to_owned(), kind, samples });
    }
}
