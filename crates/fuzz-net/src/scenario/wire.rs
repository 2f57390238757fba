//! The TOML format of a scenario, with line numbers for errors. This module validates each step in isolation;
//! the `scenario` module runs the checks that depend on the order of steps.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::Spanned;
use toml::de::DeTable;

use super::{RingAction, Scenario, ScenarioAction, ScenarioError, ScenarioProblem, ScenarioStep};
use crate::clock::ClockOffset;
use crate::disk::{DiskFault, DiskFaultName, DiskFile, DiskSettings, IoFaultKind};
use crate::faults::{Bandwidth, GilbertElliott, Latency, LinkFaults, mtu, probability, travel_time};
use crate::nemesis::Nemesis;
use crate::selector::{ALL, NodeSelector};
use crate::sim::SimulationSettings;
use crate::slowdown::Slowdown;

/// Converts an error of the TOML parser in `text`.
pub(super) fn malformed(text: &str, error: &toml::de::Error) -> ScenarioError {
    let offset = error.span().map_or(0, |span| span.start);
    LineIndex(text).error(offset, ScenarioProblem::Malformed(error.message().to_owned()))
}

/// Reads a scenario and validates everything except the order of crashes and restarts.
pub(super) fn read(table: DeTable<'_>, text: &str) -> Result<Scenario, ScenarioError> {
    let lines = LineIndex(text);
    let wire = ScenarioWire::deserialize(toml::Deserializer::from(Spanned::new(0..0, table)))
        .map_err(|error| malformed(text, &error))?;
    let duration = wire.duration.get_ref().0;
    if duration.is_zero() {
        return Err(lines.error(wire.duration.span().start, ScenarioProblem::NoDuration));
    }
    if duration > Scenario::DURATION_MAX {
        return Err(lines.error(wire.duration.span().start, ScenarioProblem::TooLong(duration)));
    }
    let nemesis = wire.nemesis.map(|nemesis| validate_nemesis(nemesis, &lines, duration)).transpose()?;
    if let (Some(nemesis), Some(step)) = (&nemesis, wire.step.first()) {
        let problem = ScenarioProblem::NemesisAndSteps { nemesis_line: nemesis.line };
        return Err(lines.error(step.at.span().start, problem));
    }
    let mut steps =
        wire.step.into_iter().map(|step| step.into_step(&lines, duration)).collect::<Result<Vec<_>, _>>()?;
    steps.sort_by_cached_key(|step| step.at);
    Ok(Scenario {
        name: wire.name,
        description: wire.description,
        seed: wire.seed.cast_unsigned(),
        duration,
        phase: wire.phase,
        watch: wire.watch,
        links: wire.links,
        simulation: wire.simulation,
        disk: wire.disk,
        default_durability: DiskSettings::default().durability,
        nemesis,
        steps,
    })
}

impl JsonSchema for Scenario {
    fn schema_name() -> Cow<'static, str> {
        ScenarioWire::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        ScenarioWire::json_schema(generator)
    }
}

/// Serializes a seed as an `i64`, because TOML integers are signed.
pub(super) fn signed<S: Serializer>(seed: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_i64(seed.cast_signed())
}

fn validate_nemesis(
    nemesis: Spanned<Nemesis>,
    lines: &LineIndex<'_>,
    duration: Duration,
) -> Result<Nemesis, ScenarioError> {
    let offset = nemesis.span().start;
    let mut nemesis = nemesis.into_inner();
    nemesis.line = lines.line_number(offset);
    if nemesis.is_idle() {
        return Err(lines.error(offset, ScenarioProblem::IdleNemesis));
    }
    let quiet = nemesis.quiet;
    if quiet >= duration {
        return Err(lines.error(offset, ScenarioProblem::QuietTooLong { quiet, duration }));
    }
    if nemesis.per_minute() * duration.as_secs_f64() / 60.0 > f64::from(Nemesis::FAULTS_MAX) {
        return Err(lines.error(offset, ScenarioProblem::TooManyFaults(Nemesis::FAULTS_MAX)));
    }
    Ok(nemesis)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Scenario")]
struct ScenarioWire {
    /// A short name, for reports.
    name: String,
    /// A description of the experiment.
    #[serde(default)]
    description: String,
    /// The random seed.
    #[serde(default)]
    seed: i64,
    /// How long the workload runs, such as "40s".
    #[schemars(with = "HumanDuration")]
    duration: Spanned<HumanDuration>,
    /// The name of the first phase of the run, which is the period before the first step.
    #[serde(default = "start")]
    phase: String,
    /// Whether to watch and list the keys while the workload runs. The results of the watch and of the
    /// listings are checked at the end of the run.
    #[serde(default)]
    watch: bool,
    /// The initial latency and faults of all links between nodes.
    #[serde(default)]
    links: LinkFaults,
    /// The speed of simulated clients, processors and disks.
    #[serde(default)]
    simulation: SimulationSettings,
    /// The settings of simulated disks.
    disk: Option<DiskSettings>,
    /// Random faults, as an alternative to `step`.
    #[schemars(with = "Option<Nemesis>")]
    nemesis: Option<Spanned<Nemesis>>,
    /// Faults at fixed times. Each step has exactly one action.
    #[serde(default)]
    step: Vec<StepWire>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Step")]
struct StepWire {
    #[schemars(with = "HumanDuration")]
    at: Spanned<HumanDuration>,
    phase: Option<String>,
    #[schemars(with = "Option<LinksWire>")]
    links: Option<Spanned<LinksWire>>,
    #[schemars(with = "Option<bool>")]
    clear_links: Option<Spanned<bool>>,
    #[schemars(with = "Option<Vec<Vec<String>>>")]
    partition: Option<Spanned<Vec<Vec<String>>>>,
    #[schemars(with = "Option<BlockWire>")]
    block: Option<Spanned<BlockWire>>,
    #[schemars(with = "Option<bool>")]
    heal: Option<Spanned<bool>>,
    #[schemars(with = "Option<CrashWire>")]
    crash: Option<Spanned<CrashWire>>,
    #[schemars(with = "Option<String>")]
    restart: Option<Spanned<String>>,
    #[schemars(with = "Option<PauseWire>")]
    pause: Option<Spanned<PauseWire>>,
    #[schemars(with = "Option<SlowWire>")]
    slow: Option<Spanned<SlowWire>>,
    #[schemars(with = "Option<ClockWire>")]
    clock_skew: Option<Spanned<ClockWire>>,
    #[schemars(with = "Option<ClockWire>")]
    clock_jump: Option<Spanned<ClockWire>>,
    #[schemars(with = "Option<RingAction>")]
    ring: Option<Spanned<RingAction>>,
    #[schemars(with = "Option<DiskWire>")]
    disk: Option<Spanned<DiskWire>>,
}

/// The faults of the links from some nodes to some nodes.
// The fields of `LinkFaults` are repeated because serde cannot both flatten a struct and reject unknown fields
// with their line numbers.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Links")]
struct LinksWire {
    #[serde(default = "all")]
    from: NodeSelector,
    #[serde(default = "all")]
    to: NodeSelector,
    #[serde(default)]
    latency: Latency,
    #[serde(default, deserialize_with = "probability")]
    drop: f64,
    #[serde(default)]
    burst_loss: Option<GilbertElliott>,
    #[serde(default, deserialize_with = "probability")]
    duplicate: f64,
    #[serde(default, deserialize_with = "probability")]
    corrupt: f64,
    #[serde(default, deserialize_with = "probability")]
    reorder: f64,
    #[serde(
        default = "reorder_by",
        serialize_with = "crate::duration::serialize",
        deserialize_with = "travel_time"
    )]
    #[schemars(with = "String")]
    reorder_by: Duration,
    #[serde(default)]
    bandwidth: Option<Bandwidth>,
    #[serde(default, deserialize_with = "mtu")]
    mtu: Option<usize>,
    #[serde(default = "yes")]
    fifo: bool,
}

/// The serialized form of a `links` step, which [`LinksWire`] parses.
#[derive(Serialize)]
struct LinksWireRef<'a> {
    from: &'a NodeSelector,
    to: &'a NodeSelector,
    #[serde(flatten)]
    faults: &'a LinkFaults,
}

#[derive(Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Block")]
struct BlockWire {
    from: NodeSelector,
    to: NodeSelector,
}

/// A `crash` step: either a node name such as `"a"`, or a table.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(rename = "Crash", transform = crate::schema::or_string)]
struct CrashWire {
    node: String,
    #[serde(default)]
    lose_disk: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Pause")]
struct PauseWire {
    node: String,
    #[serde(rename = "for")]
    lasting: HumanDuration,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Slow")]
struct SlowWire {
    node: String,
    /// The factor by which the node's processor time per request is multiplied. 1 restores the normal speed.
    #[schemars(with = "u32", range(min = 1, max = Slowdown::MAX.factor()))]
    factor: Slowdown,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Clock")]
struct ClockWire {
    node: String,
    #[schemars(with = "String")]
    by: ClockOffset,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Disk")]
struct DiskWire {
    node: String,
    fault: DiskFaultName,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<DiskFile>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    distinct: bool,
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    lasting: Option<HumanDuration>,
    /// The time of one read during `slow_reads`. The default is 1ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    latency: Option<HumanDuration>,
}

impl DiskWire {
    fn new(node: &str, fault: DiskFault) -> Self {
        let plain = Self {
            node: node.to_owned(),
            fault: fault.name(),
            file: None,
            distinct: false,
            lasting: None,
            latency: None,
        };
        match fault {
            DiskFault::Damage { file, distinct, .. } => Self { file: Some(file), distinct, ..plain },
            DiskFault::Io { problem: IoFaultKind::SlowReads(latency), lasting } => {
                Self { lasting: Some(HumanDuration(lasting)), latency: Some(HumanDuration(latency)), ..plain }
            }
            DiskFault::Io { lasting, .. } => Self { lasting: Some(HumanDuration(lasting)), ..plain },
            DiskFault::PowerLoss | DiskFault::Snapshot | DiskFault::Rollback => plain,
        }
    }

    fn into_action(self) -> Result<ScenarioAction, ScenarioProblem> {
        let Self { node, fault, file, distinct, lasting, latency } = self;
        let duration = lasting.as_ref().map_or(Duration::ZERO, |lasting| lasting.0);
        let fault = match (fault, latency) {
            (_, None) => fault.fault(file.unwrap_or(DiskFile::Wal), distinct, duration),
            (DiskFaultName::SlowReads, Some(HumanDuration(latency)))
                if latency > Duration::from_secs(3600) =>
            {
                return Err(ScenarioProblem::DiskFields("the `latency` of slow_reads cannot exceed 1h"));
            }
            (DiskFaultName::SlowReads, Some(HumanDuration(latency))) => {
                DiskFault::Io { problem: IoFaultKind::SlowReads(latency), lasting: duration }
            }
            (_, Some(_)) => return Err(ScenarioProblem::DiskFields("only slow_reads takes `latency`")),
        };
        let is_corruption = matches!(fault, DiskFault::Damage { .. });
        let has_duration = matches!(fault, DiskFault::Io { .. });
        let problem = if is_corruption && file.is_none() {
            "this disk fault needs `file`: \"wal\", \"sync_log\", \"sstable\" or \"manifest\""
        } else if has_duration && lasting.is_none() {
            "this disk fault needs a duration, such as `for = \"2s\"`"
        } else if !is_corruption && (file.is_some() || distinct) {
            "only flip_bit, zero_page, truncate and delete take `file` and `distinct`"
        } else if !has_duration && lasting.is_some() {
            "only full, nearly_full, read_errors, slow_reads, write_errors, sync_errors and stall take `for`"
        } else {
            return Ok(ScenarioAction::Disk { node, fault });
        };
        Err(ScenarioProblem::DiskFields(problem))
    }
}

/// A duration such as "1m 30s".
#[derive(Deserialize, Serialize, JsonSchema)]
#[serde(transparent)]
struct HumanDuration(
    #[serde(with = "crate::duration")]
    #[schemars(with = "String")]
    Duration,
);

/// One action of a step, with its TOML field name and byte offset.
struct ParsedAction {
    field: &'static str,
    offset: usize,
    action: Result<ScenarioAction, ScenarioProblem>,
}

impl StepWire {
    fn into_step(self, lines: &LineIndex<'_>, duration: Duration) -> Result<ScenarioStep, ScenarioError> {
        let at = self.at.get_ref().0;
        let at_offset = self.at.span().start;
        if at > duration {
            return Err(lines.error(at_offset, ScenarioProblem::AfterEnd { at, duration }));
        }
        let phase = self.phase.clone();
        let parsed = self.actions();
        let [ParsedAction { offset, action, .. }] =
            <[ParsedAction; 1]>::try_from(parsed).map_err(|parsed| {
                let actions: Vec<_> = parsed.iter().map(|parsed| parsed.field).collect();
                let problem = if actions.is_empty() {
                    ScenarioProblem::NoAction
                } else {
                    ScenarioProblem::SeveralActions { actions }
                };
                lines.error(at_offset, problem)
            })?;
        let action = action.map_err(|problem| lines.error(offset, problem))?;
        check_names(&action).map_err(|problem| lines.error(offset, problem))?;
        if let ScenarioAction::Pause { lasting, .. } = action
            && lasting > duration - at
        {
            let ends = at.saturating_add(lasting);
            return Err(lines.error(offset, ScenarioProblem::PauseAfterEnd { ends, duration }));
        }
        if let ScenarioAction::Disk { fault: DiskFault::Io { lasting, .. }, .. } = action
            && lasting > duration - at
        {
            return Err(lines.error(offset, ScenarioProblem::DiskFaultAfterEnd { duration }));
        }
        Ok(ScenarioStep { at, phase, action, line: lines.line_number(offset) })
    }

    fn actions(self) -> Vec<ParsedAction> {
        fn find<T>(
            field: &'static str,
            value: Option<Spanned<T>>,
            convert: impl FnOnce(T) -> Result<ScenarioAction, ScenarioProblem>,
        ) -> Option<ParsedAction> {
            let value = value?;
            Some(ParsedAction { field, offset: value.span().start, action: convert(value.into_inner()) })
        }
        let parsed = [
            find("links", self.links, |links| Ok(links.into())),
            find("clear_links", self.clear_links, |on| {
                flag_action("clear_links", on, ScenarioAction::ClearLinks)
            }),
            find("partition", self.partition, partition),
            find("block", self.block, |BlockWire { from, to }| Ok(ScenarioAction::Block { from, to })),
            find("heal", self.heal, |on| flag_action("heal", on, ScenarioAction::Heal)),
            find("crash", self.crash, |CrashWire { node, lose_disk }| {
                Ok(ScenarioAction::Crash { node, lose_disk })
            }),
            find("restart", self.restart, |node| Ok(ScenarioAction::Restart(node))),
            find("pause", self.pause, |PauseWire { node, lasting: HumanDuration(lasting) }| {
                Ok(ScenarioAction::Pause { node, lasting })
            }),
            find("slow", self.slow, |SlowWire { node, factor }| Ok(ScenarioAction::Slow { node, factor })),
            find("clock_skew", self.clock_skew, |ClockWire { node, by }| {
                Ok(ScenarioAction::ClockSkew { node, by })
            }),
            find("clock_jump", self.clock_jump, |ClockWire { node, by }| {
                Ok(ScenarioAction::ClockJump { node, by })
            }),
            find("disk", self.disk, DiskWire::into_action),
            find("ring", self.ring, |change| {
                if change == RingAction::default() {
                    Err(ScenarioProblem::NoAction)
                } else {
                    Ok(ScenarioAction::Ring(change))
                }
            }),
        ];
        parsed.into_iter().flatten().collect()
    }
}

fn flag_action(
    action: &'static str,
    on: bool,
    result: ScenarioAction,
) -> Result<ScenarioAction, ScenarioProblem> {
    if on { Ok(result) } else { Err(ScenarioProblem::DisabledAction { action }) }
}

fn partition(groups: Vec<Vec<String>>) -> Result<ScenarioAction, ScenarioProblem> {
    if groups.len() < 2 {
        return Err(ScenarioProblem::TooFewGroups);
    }
    if groups.iter().any(Vec::is_empty) {
        return Err(ScenarioProblem::EmptyGroup);
    }
    let mut seen = BTreeSet::new();
    match groups.iter().flatten().find(|&node| !seen.insert(node)) {
        Some(node) => Err(ScenarioProblem::DuplicateNode { node: node.clone() }),
        None => Ok(ScenarioAction::Partition(groups)),
    }
}

fn check_names(action: &ScenarioAction) -> Result<(), ScenarioProblem> {
    match action.nodes().into_iter().find(|name| name.is_empty() || *name == ALL) {
        Some(name) => Err(ScenarioProblem::InvalidNodeName { name: name.to_owned() }),
        None => Ok(()),
    }
}

impl From<LinksWire> for ScenarioAction {
    fn from(wire: LinksWire) -> Self {
        let LinksWire { from, to, latency, drop, burst_loss, duplicate, corrupt, reorder, .. } = wire;
        let LinksWire { reorder_by, bandwidth, mtu, fifo, .. } = wire;
        let faults = LinkFaults {
            latency,
            drop,
            burst_loss,
            duplicate,
            corrupt,
            reorder,
            reorder_by,
            bandwidth,
            mtu,
            fifo,
        };
        Self::Links { from, to, faults }
    }
}

impl Serialize for CrashWire {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for CrashWire {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct CrashVisitor;
        impl<'de> Visitor<'de> for CrashVisitor {
            type Value = CrashWire;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the name of a node, or a table with `node` and `lose_disk`")
            }

            fn visit_str<E: serde::de::Error>(self, node: &str) -> Result<CrashWire, E> {
                Ok(CrashWire { node: node.to_owned(), lose_disk: false })
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<CrashWire, A::Error> {
                CrashWire::deserialize(MapAccessDeserializer::new(map))
            }
        }
        deserializer.deserialize_any(CrashVisitor)
    }
}

impl Serialize for ScenarioStep {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("at", &HumanDuration(self.at))?;
        if let Some(phase) = &self.phase {
            map.serialize_entry("phase", phase)?;
        }
        match &self.action {
            ScenarioAction::Links { from, to, faults } => {
                map.serialize_entry("links", &LinksWireRef { from, to, faults })?;
            }
            ScenarioAction::ClearLinks => map.serialize_entry("clear_links", &true)?,
            ScenarioAction::Partition(groups) => map.serialize_entry("partition", groups)?,
            ScenarioAction::Block { from, to } => {
                map.serialize_entry("block", &BlockWire { from: from.clone(), to: to.clone() })?;
            }
            ScenarioAction::Ring(change) => map.serialize_entry("ring", change)?,
            ScenarioAction::Disk { node, fault } => {
                map.serialize_entry("disk", &DiskWire::new(node, *fault))?
            }
            ScenarioAction::Heal => map.serialize_entry("heal", &true)?,
            ScenarioAction::Crash { node, lose_disk: false } => map.serialize_entry("crash", node)?,
            ScenarioAction::Crash { node, lose_disk: true } => {
                map.serialize_entry("crash", &CrashWire { node: node.clone(), lose_disk: true })?;
            }
            ScenarioAction::Restart(node) => map.serialize_entry("restart", node)?,
            ScenarioAction::Pause { node, lasting } => {
                map.serialize_entry(
                    "pause",
                    &PauseWire { node: node.clone(), lasting: HumanDuration(*lasting) },
                )?;
            }
            ScenarioAction::Slow { node, factor } => {
                map.serialize_entry("slow", &SlowWire { node: node.clone(), factor: *factor })?;
            }
            ScenarioAction::ClockSkew { node, by } => {
                map.serialize_entry("clock_skew", &ClockWire { node: node.clone(), by: *by })?;
            }
            ScenarioAction::ClockJump { node, by } => {
                map.serialize_entry("clock_jump", &ClockWire { node: node.clone(), by: *by })?;
            }
        }
        map.end()
    }
}

/// Maps byte offsets in the scenario text to line numbers.
struct LineIndex<'a>(&'a str);

impl LineIndex<'_> {
    fn line_number(&self, offset: usize) -> usize {
        1 + self.0.bytes().take(offset).filter(|&byte| byte == b'\n').count()
    }

    fn error(&self, offset: usize, problem: ScenarioProblem) -> ScenarioError {
        ScenarioError { line: self.line_number(offset), problem }
    }
}

fn start() -> String {
    "start".to_owned()
}

fn all() -> NodeSelector {
    NodeSelector::All
}

fn reorder_by() -> Duration {
    LinkFaults::default().reorder_by
}

fn yes() -> bool {
    true
}
