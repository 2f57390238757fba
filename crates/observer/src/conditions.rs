//! The conditions under which figures were measured: the delays of the messages, and the ways in which the
//! nodes differed from a real node with the default settings.

use std::time::Duration;

use chinwag_fuzz_net::{DiskDurability, DiskSettings, SimulationSettings};
use chinwag_history::text::milliseconds;
use chinwag_node::{ReadFanout, ReadRepair, RepairConfig};
use humantime::format_duration;
use serde::Deserialize;
use serde_json::Value;

use crate::spec::ReplicationSpec;
use crate::summary::RunSummary;
use crate::workload::SessionRouting;

/// The part of a recorded configuration that describes the nodes. An external store has no such part.
#[derive(Debug, Deserialize)]
struct NodeSettings {
    anti_entropy_ms: Option<f64>,
    read_fanout: ReadFanout,
    speculative_retry_ms: f64,
    read_repair: ReadRepair,
    hinted_handoff: bool,
    delete_retention: String,
    preset: Option<String>,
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
        // A live node stores its data as a default node does.
        let disk = self.scenario.disk.filter(|_| is_simulated);
        let is_nearest = self.read_fanout == ReadFanout::Nearest;
        let is_blocking = self.read_repair == ReadRepair::Blocking;
        let differences = [
            (interval != default)
                .then(|| format!("anti-entropy {} (not {})", every(interval), every(default))),
            is_nearest.then(|| "reads from the nearest replicas".to_owned()),
            (self.read_repair == ReadRepair::Off).then(|| "no read repair".to_owned()),
            is_blocking.then(|| "blocking read repair".to_owned()),
            (is_nearest || is_blocking)
                .then(|| format!("a speculative retry after {}ms", self.speculative_retry_ms)),
            (!self.hinted_handoff).then(|| "no hinted handoff".to_owned()),
            (self.delete_retention != ReplicationSpec::default().delete_retention.to_string())
                .then(|| format!("delete retention {}", self.delete_retention)),
            self.preset.as_ref().map(|preset| format!("the {preset} preset")),
            (is_simulated && disk.is_none()).then(|| "data in memory".to_owned()),
            disk.filter(|disk| disk.durability == DiskDurability::Fsync)
                .map(|_| "a sync for every write".to_owned()),
            disk.map(|disk| format!("memtables of {} bytes", disk.memtable_bytes)),
        ];
        differences.into_iter().flatten().collect()
    }

    fn simulated_times(&self) -> Vec<String> {
        let SimulationSettings { client_latency, service_time, sync_time } = self.scenario.simulation;
        [("client latency", client_latency), ("service time", service_time), ("sync time", sync_time)]
            .map(|(name, time)| format!("{name} {}", format_duration(time)))
            .into()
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
}

/// Describes the settings that all `configurations` share, in lines that each end with a newline.
pub(crate) fn describe_settings<'a>(
    configurations: impl IntoIterator<Item = &'a Value>,
    is_simulated: bool,
) -> String {
    let configurations = Vec::from_iter(configurations);
    let mut text = line("Clients", &shared(configurations.iter().copied().map(describe_clients)));
    let nodes: Result<Vec<_>, _> = configurations.into_iter().map(NodeSettings::deserialize).collect();
    let Ok(nodes) = nodes else { return text };
    text += &line("Unlike a default node", &shared(nodes.iter().map(|node| node.non_default(is_simulated))));
    if is_simulated {
        text += &line("Simulation settings", &shared(nodes.iter().map(NodeSettings::simulated_times)));
    }
    text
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
    routing.into_iter().chain(timeout).collect()
}

/// Returns the phrases that are in all `lists`.
fn shared(mut lists: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let mut phrases = lists.next().unwrap_or_default();
    for other in lists {
        phrases.retain(|phrase| other.contains(phrase));
    }
    phrases
}

fn line(label: &str, phrases: &[String]) -> String {
    if phrases.is_empty() { String::new() } else { format!("{label}: {}.\n", phrases.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ExperimentFile;

    const CLIENTS: &str =
        "Clients: requests go to one node per client (--routing failover), timeout 1.00 s.\n";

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
            ("replication.anti_entropy = '10s'\n[disk]", "a sync for every write, memtables of 32768 bytes"),
            (
                "topology.preset = 'four-node'\n\
                 replication = { anti_entropy = 'off', read_repair = 'off', hinted_handoff = 'off' }",
                "anti-entropy off (not every 10s), no read repair, no hinted handoff, the four-node preset, \
                 data in memory",
            ),
        ] {
            let text = describe_settings([&configuration(settings)], true);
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
        let swept = ["", "replication.anti_entropy = 'off'\nsimulation.sync_time = '5ms'"].map(configuration);
        assert_eq!(
            describe_settings(&swept, true),
            format!(
                "{CLIENTS}Unlike a default node: data in memory.\nSimulation settings: client latency 50us, service time 4us.\n"
            )
        );
        assert_eq!(describe_settings([&serde_json::json!({ "store": "etcd" })], false), "");
    }
}
