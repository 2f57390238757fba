//! The conditions under which figures were measured: the workload, the delays of the messages, the ways in which
//! the nodes differed from a real node with the default settings, and the known limits of the model. Settings without an
//! effect on the run are omitted.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_fuzz_net::{DiskDurability, DiskSettings, LinkFaults, SimulationSettings};
use chinwag_history::text::{counted, milliseconds, percent};
use chinwag_node::{BucketKind, ReadFanout, ReadRepair, RepairConfig};
use humantime::format_duration;
use serde::Deserialize;
use serde_json::Value;

use crate::measures::{Measure, ResultTable};
use crate::spec::{ReplicationSpec, TimestampSource};
use crate::summary::RunSummary;
use crate::workload::SessionRouting;

/// The [utilization](Measure::Utilization) from which real nodes may be near saturation. On a shared machine, they
/// need up to ten times the default service time (`benches/calibration/saturated_and_simulated.py`).
const WARNING_UTILIZATION: f64 = 0.05;
/// The number of columns of a terminal.
const LINE_WIDTH: usize = 100;

/// The part of a recorded configuration that describes the nodes. An external store has no such part.
#[derive(Debug, Deserialize)]
struct NodeSettings {
    like_description: Option<String>,
    kind: BucketKind,
    #[serde(default)]
    timestamps: TimestampSource,
    #[serde(default)]
    clock_faults: bool,
    hint_window: Option<String>,
    hint_period: Option<String>,
    catch_up: Option<bool>,
    anti_entropy_ms: Option<f64>,
    read_fanout: ReadFanout,
    speculative_retry_ms: f64,
    read_repair: ReadRepair,
    hinted_handoff: bool,
    delete_retention: String,
    preset: Option<String>,
    /// `None` for the default.
    durability: Option<DiskDurability>,
    scenario: Hardware,
}

/// The part of a scenario that describes the nodes' machines.
#[derive(Debug, Deserialize)]
struct Hardware {
    disk: Option<DiskSettings>,
    #[serde(default)]
    simulation: SimulationSettings,
}

impl NodeSettings {
    /// Describes each setting that differs from a real node's default.
    fn non_default(&self, is_simulated: bool) -> Vec<String> {
        let default = RepairConfig::default().anti_entropy;
        let interval = self.anti_entropy_ms.and_then(|ms| Duration::try_from_secs_f64(ms / 1000.0).ok());
        let every = |time: Option<_>| {
            time.map_or_else(|| "off".to_owned(), |it| format!("every {}", format_duration(it)))
        };
        // A live node has the default storage engine.
        let disk = self.scenario.disk.filter(|_| is_simulated);
        let is_nearest = self.read_fanout == ReadFanout::Nearest;
        let is_blocking = self.read_repair == ReadRepair::Blocking;
        let replication = [
            (self.timestamps == TimestampSource::WallClock).then(|| "timestamps from wall clocks".to_owned()),
            (interval != default)
                .then(|| format!("anti-entropy {} (not {})", every(interval), every(default))),
            is_nearest.then(|| "reads from the nearest replicas".to_owned()),
            (self.read_repair == ReadRepair::Off).then(|| "no read repair".to_owned()),
            is_blocking.then(|| "blocking read repair".to_owned()),
            (is_nearest || is_blocking)
                .then(|| format!("a speculative retry after {}ms", self.speculative_retry_ms)),
            (!self.hinted_handoff).then(|| "no hinted handoff".to_owned()),
            self.hint_window
                .as_ref()
                .filter(|_| self.hinted_handoff)
                .map(|window| format!("a hint window of {window}")),
            // The phrase follows its cause.
            (!self.hinted_handoff || self.hint_window.is_some())
                .then(|| "and therefore strict quorums".to_owned()),
            self.hint_period
                .as_ref()
                .filter(|_| self.hinted_handoff)
                .map(|period| format!("hint delivery every {period}")),
            (self.catch_up == Some(false) && interval.is_some())
                .then(|| "no catch-up after a restart".to_owned()),
            (self.kind.has_siblings()
                && self.delete_retention != ReplicationSpec::default().delete_retention.to_string())
            .then(|| format!("delete retention {}", self.delete_retention)),
        ];
        let storage = [
            self.preset.as_ref().map(|preset| format!("the {preset} preset")),
            (is_simulated && disk.is_none()).then(|| "data in memory".to_owned()),
            (!self.syncs_writes()).then(|| "no sync before a write is acknowledged".to_owned()),
            disk.map(|disk| format!("memtables of {} bytes", disk.memtable_bytes)),
        ];
        replication.into_iter().filter(|_| !self.kind.has_registers()).chain(storage).flatten().collect()
    }

    fn syncs_writes(&self) -> bool {
        self.durability != Some(DiskDurability::Buffered) || self.kind.has_registers()
    }

    fn simulated_times(&self, is_simulated: bool) -> Vec<String> {
        let settings = self.scenario.simulation;
        let has_syncs = self.syncs_writes() || self.scenario.disk.is_some();
        let speeds = [("client latency", settings.client_latency), ("service time", settings.service_time)];
        let speeds = speeds.into_iter().chain(has_syncs.then_some(("sync time", settings.sync_time)));
        let delays = [
            ("startup time", settings.startup_time),
            ("reconnect after a restart", settings.reconnect_after_restart),
            ("reconnect after a heal", settings.reconnect_after_heal),
        ];
        let times =
            speeds.filter(|_| is_simulated).chain(delays.into_iter().filter(|(_, time)| !time.is_zero()));
        times.map(|(name, time)| format!("{name} {}", format_duration(time))).collect()
    }

    /// Returns the paragraphs on what the figures do not show.
    fn limits(&self) -> impl Iterator<Item = &str> {
        let ignores_clocks = (self.clock_faults && self.timestamps == TimestampSource::Hybrid).then_some(
            "Note: these nodes do not order writes by their own wall clocks, so the clock faults do not show\n\
             what skew costs in a store that does. For that, use --kind lww --timestamps wall_clock.",
        );
        let inherited = "Under overload, the model's nodes reject requests as chinwag's nodes do.";
        self.like_description.iter().flat_map(move |model| [model.as_str(), inherited]).chain(ignores_clocks)
    }
}

/// Describes the conditions that all `runs` had, in lines that each end with a newline. The delays are those
/// of the first run.
pub(crate) fn describe_runs(runs: &[RunSummary]) -> String {
    let Some(first) = runs.first() else { return String::new() };
    let delays = [(first.delays.link_ms, "between nodes"), (first.delays.client_ms, "to clients")];
    let delays =
        delays.into_iter().filter_map(|(ms, path)| Some(format!("{} {path}", milliseconds(Some(ms?)))));
    let is_simulated = first.configuration["simulated"] == true;
    line("Mean one-way delay (no faults, with queueing)", &Vec::from_iter(delays))
        + &describe_settings(runs.iter().map(|run| &run.configuration), is_simulated)
        + &describe_saturation(runs.iter().map(|run| &run.results))
}

/// Returns a warning that ends with a newline if the simulated load of any of the `results` may saturate real nodes.
pub(crate) fn describe_saturation<'a>(results: impl Iterator<Item = &'a ResultTable>) -> String {
    let highest = results.filter_map(|table| table.figure(Measure::Utilization).value).fold(0.0, f64::max);
    if highest < WARNING_UTILIZATION {
        return String::new();
    }
    format!(
        "Warning: a simulated node was busy for {} of the time, and real nodes may be much busier.\n\
         Near saturation, stale rates depend on simulation.service_time (see docs/reference/calibration.md).\n",
        percent(Some(highest.min(1.0)))
    )
}

/// Describes the settings that all `configurations` share, in lines that each end with a newline.
pub(crate) fn describe_settings<'a>(
    configurations: impl IntoIterator<Item = &'a Value>,
    is_simulated: bool,
) -> String {
    let configurations = Vec::from_iter(configurations);
    let describe = |label, phrases: fn(&Value) -> Vec<String>| {
        line(label, &shared(configurations.iter().copied().map(phrases)))
    };
    let mut text = describe("Links", describe_links)
        + &describe("Workload", describe_workload)
        + &describe("Clients", describe_clients);
    let nodes: Result<Vec<_>, _> = configurations.into_iter().map(NodeSettings::deserialize).collect();
    let Ok(nodes) = nodes else { return text };
    text += &line("Unlike a default node", &shared(nodes.iter().map(|node| node.non_default(is_simulated))));
    text +=
        &line("Simulation settings", &shared(nodes.iter().map(|node| node.simulated_times(is_simulated))));
    let limits = BTreeSet::from_iter(nodes.iter().flat_map(NodeSettings::limits));
    text.extend(limits.into_iter().flat_map(|paragraph| [paragraph, "\n"]));
    text
}

/// Says why a simulation without any delay or fault cannot have stale reads, and how to get some.
pub(crate) fn describe_ideal_network(configuration: &Value) -> Option<String> {
    let scenario = &configuration["scenario"];
    let links = LinkFaults::deserialize(&scenario["links"]).unwrap_or_default();
    let has_steps = scenario["step"].as_array().is_some_and(|steps| !steps.is_empty());
    let is_ideal = links.is_clean() && !has_steps && configuration["regions"].is_null();
    (is_ideal && configuration["simulated"] == true).then(|| {
        "Note: the links have no latency and no faults, so each write reaches all replicas almost at once.\n\
         To see stale reads, add --set links.latency=20ms, or run `chinwag experiment run demo`."
            .to_owned()
    })
}

/// Describes the initial faults of the links, unless the links only have a latency.
fn describe_links(configuration: &Value) -> Vec<String> {
    let links = LinkFaults::deserialize(&configuration["scenario"]["links"]).unwrap_or_default();
    Vec::from_iter((!links.has_only_latency()).then(|| links.to_string()))
}

/// Describes the number of keys and the rate, which together decide how soon a read follows a write.
pub(crate) fn describe_workload(configuration: &Value) -> Vec<String> {
    let unit = if configuration["workload"] == "probe" { "probes" } else { "operations" };
    let phrases = [
        configuration["trace"].as_str().map(|name| format!("the trace {name}")),
        configuration["records"].as_u64().map(|keys| counted(keys, "key")),
        configuration["rate"].as_f64().map(|rate| format!("{rate} {unit} per second")),
        (configuration["arrivals"] == "closed")
            .then(|| format!("{} in a closed loop", counted(&configuration["clients"], "client"))),
    ];
    phrases.into_iter().flatten().collect()
}

/// Describes the routing, which decides the stale rate, and the timeout, which decides the failure rate.
fn describe_clients(configuration: &Value) -> Vec<String> {
    let name = &configuration["routing"];
    let routing = SessionRouting::deserialize(name).ok().zip(name.as_str()).map(|(routing, name)| {
        let target = match routing {
            SessionRouting::Pinned | SessionRouting::Failover => "one node per client",
            SessionRouting::Random => "a random node",
            SessionRouting::Roaming => "each node in turn",
            SessionRouting::Nearest => "the nearest node",
            SessionRouting::FirstReplica => "the key's first replica",
            SessionRouting::RandomReplica => "a random replica",
        };
        format!("requests go to {target} (--routing {name})")
    });
    let timeout =
        configuration["timeout_ms"].as_f64().map(|ms| format!("timeout {}", milliseconds(Some(ms))));
    let steps = configuration["scenario"]["step"].as_array().into_iter().flatten();
    let has_partition = steps.flat_map(|step| [&step["partition"], &step["block"]]).any(|it| !it.is_null());
    let crosses_partition = (has_partition
        && SessionRouting::deserialize(name).is_ok_and(SessionRouting::uses_several_nodes))
    .then(|| "no network partition separates a client from a node".to_owned());
    routing.into_iter().chain(timeout).chain(crosses_partition).collect()
}

/// Returns the phrases that are in all `lists`.
fn shared(mut lists: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let mut phrases = lists.next().unwrap_or_default();
    for other in lists {
        phrases.retain(|phrase| other.contains(phrase));
    }
    phrases
}

/// Lists `phrases` after `label`. A long list continues on indented lines.
fn line(label: &str, phrases: &[String]) -> String {
    let mut lines = vec![format!("{label}:")];
    for (index, phrase) in phrases.iter().enumerate() {
        let part = format!(" {phrase}{}", if index + 1 < phrases.len() { "," } else { ".\n" });
        match lines.last_mut() {
            Some(last) if index == 0 || last.len() + part.trim_end().len() <= LINE_WIDTH => {
                last.push_str(&part)
            }
            _ => lines.push(format!(" {part}")),
        }
    }
    if phrases.is_empty() { String::new() } else { lines.join("\n") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ExperimentFile;

    const CLIENTS: &str = "Workload: 256 keys, 500 operations per second.\n\
         Clients: requests go to one node per client (--routing failover), timeout 1.00 s.\n";

    fn configuration(settings: &str) -> Value {
        let file = ExperimentFile::parse("x.toml", format!("duration = '1s'\n{settings}")).unwrap();
        file.resolve(&[]).unwrap().experiment(1).unwrap().configuration
    }

    #[test]
    fn each_difference_from_a_default_node_is_listed() {
        for (settings, expected) in [
            ("", "anti-entropy every 1s (not every 10s), data in memory"),
            (
                "replication = { anti_entropy = '10s', read_fanout = 'nearest', read_repair = 'blocking' }",
                "reads from the nearest replicas, blocking read repair, a speculative retry after 50ms, data in \
                 memory",
            ),
            (
                "replication.anti_entropy = '10s'\ndisk.durability = 'buffered'",
                "no sync before a write is acknowledged, memtables of 32768 bytes",
            ),
            (
                "topology.preset = 'four-node'\n\
                 replication = { anti_entropy = 'off', read_repair = 'off', hinted_handoff = 'off' }",
                "anti-entropy off (not every 10s), no read repair, no hinted handoff, and therefore strict quorums, \
                 the four-node preset, data in memory",
            ),
        ] {
            let text = describe_settings([&configuration(settings)], true).replace("\n  ", " ");
            let times = "Simulation settings: client latency 50us, service time 4us, sync time 1ms.";
            assert_eq!(text, format!("{CLIENTS}Unlike a default node: {expected}.\n{times}\n"));
        }
    }

    #[test]
    fn live_nodes_have_the_default_storage() {
        let text = describe_settings([&configuration("")], false);
        assert_eq!(text, format!("{CLIENTS}Unlike a default node: anti-entropy every 1s (not every 10s).\n"));
    }

    #[test]
    fn swept_settings_and_external_stores_are_not_described() {
        let swept =
            ["", "replication.anti_entropy = 'off'\nreplication.read_repair = 'off'"].map(configuration);
        assert_eq!(
            describe_settings(&swept, true),
            format!(
                "{CLIENTS}Unlike a default node: data in memory.\nSimulation settings: client latency 50us, service time 4us, sync time 1ms.\n"
            )
        );
        assert_eq!(describe_settings([&serde_json::json!({ "store": "etcd" })], false), "");
    }
}
