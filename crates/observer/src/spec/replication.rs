//! The `[replication]` table: N, R and W, the bucket kind, the read policy and the repair mechanisms.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, ParseLevelError};
use chinwag_node::membership::{N_MAX, ReplicationFactor};
use chinwag_node::{BucketKind, ReadFanout, ReadPolicy, ReadRepair};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};

use super::error::{InvalidSetting, SpecProblem};
use super::like::StoreModel;
use super::values::{
    TimeOrOff, deserialize_switch, displayed, parsed, parsed_list, parsed_list_schema, parsed_schema,
    serialize_switch, some_parsed, speculative_retry,
};
use crate::experiment::ClusterPlan;

/// The levels that are compared by default, and that the treatment `mixed` combines.
const DEFAULT_LEVELS: [ConsistencyLevel; 2] = [ConsistencyLevel::One, ConsistencyLevel::Quorum];
const MIXED: &str = "mixed";
const STRICT_PREFIX: &str = "strict_";
/// Separates the levels of a treatment from its maximum staleness.
const BOUND_INFIX: &str = "_within_";

/// How keys are replicated, read, written and repaired.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ReplicationSpec {
    /// Replicate as another store does: garage, couchdb, cassandra, or the path of a model file. Default: none.
    ///
    /// The model supplies the defaults of other settings, so the file and the flags take precedence. Steps and settings
    /// that the model does not cover are refused (see docs/how-to/like.md).
    pub like: Option<String>,
    /// The model that `like` names. Resolving an experiment file sets this field.
    #[serde(skip)]
    pub model: Option<StoreModel>,
    /// Replication factor N, from 1 to 15. Default: 3.
    #[serde(deserialize_with = "some_parsed")]
    #[schemars(with = "Option<u8>", range(min = 1, max = N_MAX))]
    pub n: Option<ReplicationFactor>,
    /// Consistency levels to compare, each in a separate run. Default: one,quorum.
    ///
    /// A level is one, quorum, all, local_one, local_quorum, each_quorum, or a number of replicas. With the
    /// prefix `strict_`, as in strict_quorum, only primaries count. With a suffix as in quorum_within_500ms,
    /// reads have that maximum staleness, and quorums are strict. To mix levels in a single run, join them
    /// with `+`, as in one+all. Each operation then chooses one of those levels at random. `mixed` is short
    /// for one+quorum.
    #[serde(deserialize_with = "parsed_list", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "parsed_list_schema")]
    pub consistency: Vec<Treatment>,
    /// Consistency level R of reads, for a single run. Short for `consistency` with one level.
    #[serde(deserialize_with = "some_parsed")]
    #[schemars(schema_with = "parsed_schema")]
    pub r: Option<ConsistencyLevel>,
    /// Consistency level W of writes. Default: the level of reads.
    #[serde(deserialize_with = "some_parsed")]
    #[schemars(schema_with = "parsed_schema")]
    pub write_consistency: Option<ConsistencyLevel>,
    /// Use strict quorums at every level: only primaries count, and fallbacks do not. Default: sloppy quorums.
    pub strict: bool,
    /// Maximum staleness of reads at every level that has none of its own, or `off`. Default: off.
    ///
    /// A read is answered by one replica if that replica can prove the bound. Quorums are strict. If the read and
    /// write quorums are majorities, or writes are at `all`, a read beyond its bound counts as an invariant violation.
    /// With this setting, the default level is quorum.
    #[serde(serialize_with = "displayed", deserialize_with = "parsed")]
    #[schemars(with = "String")]
    pub max_staleness: TimeOrOff,
    /// Bucket kind: siblings, lww, register or typed. Default: siblings.
    ///
    /// With `register`, a write that is based on an earlier read is a compare-and-set, and the history must be
    /// linearizable.
    pub kind: BucketKind,
    /// Source of the timestamps in an lww bucket: hybrid or wall_clock. Default: hybrid.
    ///
    /// chinwag's hybrid logical clock corrects for clock skew. With `wall_clock`, a write gets the time of the replica that
    /// coordinates it, and the results count the writes that were lost to clock skew.
    pub timestamps: TimestampSource,
    /// Time for which a bucket with siblings keeps each delete, or `off`, as for other kinds. Default: 24h.
    #[serde(serialize_with = "displayed", deserialize_with = "parsed")]
    #[schemars(with = "String")]
    pub delete_retention: TimeOrOff,
    /// Replicas to which a get is sent: all or nearest. Default: all.
    ///
    /// With `nearest`, a get is sent to the R replicas with the shortest round trips, as in Cassandra. Another
    /// replica is contacted if one of them fails or is slow.
    pub read_fanout: ReadFanout,
    /// How long a get waits for a replica before it contacts another one, from 1ms to 60s. Default: 50ms.
    ///
    /// The delay applies to the fan-out `nearest`, and to blocking read repair.
    #[serde(serialize_with = "humantime_serde::serialize", deserialize_with = "speculative_retry")]
    #[schemars(with = "String")]
    pub speculative_retry: Duration,
    /// When a get updates the replicas that returned stale data: off, background or blocking. Default: background.
    ///
    /// With `blocking`, a get responds only once its result is stored on R replicas.
    pub read_repair: ReadRepair,
    /// Whether writes for an unreachable replica are stored as hints and delivered later: on or off. Default: on.
    ///
    /// A fallback stores its writes as hints, so all quorums are strict without hinted handoff.
    #[serde(serialize_with = "serialize_switch", deserialize_with = "deserialize_switch")]
    #[schemars(with = "String", extend("enum" = ["on", "off"]))]
    pub hinted_handoff: bool,
    /// Time after which a replica that is down gets no further hints, or `off` for no limit. Default: off.
    ///
    /// A fallback must store every hint, so all quorums are strict with a window.
    #[serde(serialize_with = "displayed", deserialize_with = "parsed")]
    #[schemars(with = "String")]
    pub hint_window: TimeOrOff,
    /// Period of a timer on which each node delivers its hints, or `off` to deliver them once the replica is back. Default: off.
    #[serde(serialize_with = "displayed", deserialize_with = "parsed")]
    #[schemars(with = "String")]
    pub hint_period: TimeOrOff,
    /// Mean interval between a node's anti-entropy rounds, or `off`. Default: 1s.
    #[serde(serialize_with = "displayed", deserialize_with = "parsed")]
    #[schemars(with = "String")]
    pub anti_entropy: TimeOrOff,
    /// Whether a restarted node runs an anti-entropy round with every peer: on or off. Default: on.
    ///
    /// The round follows one anti-entropy interval after the restart.
    #[serde(serialize_with = "serialize_switch", deserialize_with = "deserialize_switch")]
    #[schemars(with = "String", extend("enum" = ["on", "off"]))]
    pub catch_up: bool,
    /// Count replicas that differ at the end as an invariant violation, even if the settings explain it. Default: false.
    pub require_convergence: bool,
}

/// The clock that orders the writes of a last-writer-wins bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TimestampSource {
    /// A hybrid logical clock that follows the time on which the nodes agree.
    #[default]
    Hybrid,
    /// The wall clock of the coordinating replica.
    WallClock,
}

impl Default for ReplicationSpec {
    fn default() -> Self {
        Self {
            like: None,
            model: None,
            n: None,
            consistency: Vec::new(),
            r: None,
            write_consistency: None,
            strict: false,
            max_staleness: TimeOrOff(None),
            kind: BucketKind::Siblings,
            timestamps: TimestampSource::Hybrid,
            delete_retention: TimeOrOff(Some(BucketKind::Siblings.default_delete_retention())),
            read_fanout: ReadPolicy::DEFAULT.fanout,
            speculative_retry: ReadPolicy::DEFAULT.speculative_retry,
            read_repair: ReadRepair::Background,
            hinted_handoff: true,
            hint_window: TimeOrOff(None),
            hint_period: TimeOrOff(None),
            anti_entropy: TimeOrOff(Some(ClusterPlan::ANTI_ENTROPY_INTERVAL)),
            catch_up: true,
            require_convergence: false,
        }
    }
}

impl ReplicationSpec {
    /// Returns N, or its default.
    #[must_use]
    pub fn replication_factor(&self) -> ReplicationFactor {
        self.n.unwrap_or_default()
    }

    /// Returns true if the settings of hinted handoff allow sloppy quorums.
    pub(super) const fn has_fallbacks(&self) -> bool {
        self.hinted_handoff && self.hint_window.0.is_none()
    }

    /// Returns the treatments for a bucket of `kind`. There is at least one.
    pub(super) fn treatments(&self, kind: BucketKind) -> Vec<Treatment> {
        let listed = match self.r {
            Some(level) => vec![level.into()],
            None if !self.consistency.is_empty() => self.consistency.clone(),
            None if kind.has_registers() || self.max_staleness.0.is_some() => {
                vec![ConsistencyLevel::Quorum.into()]
            }
            None => DEFAULT_LEVELS.map(Treatment::from).into(),
        };
        let mut treatments = Vec::new();
        for mut treatment in listed {
            treatment.max_staleness = treatment.max_staleness.or(self.max_staleness.0);
            treatment.is_strict |= self.strict || treatment.max_staleness.is_some();
            // With strict quorums, `quorum` and `strict_quorum` are one treatment.
            if !treatments.contains(&treatment) {
                treatments.push(treatment);
            }
        }
        treatments
    }

    /// Removes the listed levels that need more than N replicas, unless no level would remain. Returns the number
    /// of levels removed.
    pub(super) fn remove_levels_above_n(&mut self) -> usize {
        let n = self.replication_factor().get();
        let exceeds_n = |treatment: &Treatment| {
            treatment
                .levels
                .iter()
                .any(|level| matches!(level, ConsistencyLevel::Count(count) if count.get() > n))
        };
        if self.consistency.iter().all(exceeds_n) {
            return 0;
        }
        self.consistency.extract_if(.., |treatment| exceeds_n(treatment)).count()
    }

    /// Checks that a given N is at most `nodes`, and that R and W are chinwag's levels and at most N.
    pub(super) fn check_replicas(&self, nodes: usize) -> Result<(), InvalidSetting> {
        let n = self.replication_factor().get();
        if self.n.is_some() && usize::from(n) > nodes {
            return Err(SpecProblem::TooFewNodes { n, nodes }.at("replication.n"));
        }
        let listed = self.consistency.iter().flat_map(|treatment| &treatment.levels);
        let listed = listed.map(|&level| ("replication.consistency", Some(level)));
        for (path, level) in listed
            .chain([("replication.r", self.r), ("replication.write_consistency", self.write_consistency)])
        {
            match level {
                Some(ConsistencyLevel::Count(required)) if required.get() > n => {
                    return Err(SpecProblem::TooFewReplicas { required: required.get(), n }.at(path));
                }
                Some(level @ ConsistencyLevel::Named(_)) => {
                    return Err(SpecProblem::UnknownLevel(level).at(path));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The consistency level of one run, such as `one`, `strict_quorum`, `quorum_within_500ms` or `one+all`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Treatment {
    /// One level, or several from which each operation draws one at random.
    pub levels: Vec<ConsistencyLevel>,
    /// True if only primaries count towards the level.
    pub is_strict: bool,
    /// The maximum staleness of reads. A treatment that has one is strict.
    pub max_staleness: Option<Duration>,
}

/// The text is not a treatment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseTreatmentError {
    /// A level is invalid.
    #[error(transparent)]
    Level(#[from] ParseLevelError),
    /// The maximum staleness is invalid.
    #[error(
        "invalid maximum staleness `{0}`: expected one positive time after all levels, as in quorum+all_within_1s"
    )]
    MaxStaleness(String),
}

impl From<ConsistencyLevel> for Treatment {
    fn from(level: ConsistencyLevel) -> Self {
        Self { levels: vec![level], is_strict: false, max_staleness: None }
    }
}

impl FromStr for Treatment {
    type Err = ParseTreatmentError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (text, max_staleness) = match text.split_once(BOUND_INFIX) {
            None => (text, None),
            Some((levels, bound)) => match bound.parse() {
                Ok(TimeOrOff(Some(time))) => (levels, Some(time)),
                _ => return Err(ParseTreatmentError::MaxStaleness(bound.to_owned())),
            },
        };
        let strict = text.strip_prefix(STRICT_PREFIX);
        let levels = match strict.unwrap_or(text) {
            MIXED => DEFAULT_LEVELS.into(),
            levels => levels.split('+').map(str::parse).collect::<Result<_, _>>()?,
        };
        Ok(Self { levels, is_strict: strict.is_some() || max_staleness.is_some(), max_staleness })
    }
}

impl fmt::Display for Treatment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let levels = if self.levels == DEFAULT_LEVELS {
            MIXED.to_owned()
        } else {
            self.levels.iter().map(ConsistencyLevel::to_string).collect::<Vec<_>>().join("+")
        };
        match self.max_staleness {
            Some(bound) => write!(f, "{levels}{BOUND_INFIX}{}", TimeOrOff(Some(bound))),
            None if self.is_strict => write!(f, "{STRICT_PREFIX}{levels}"),
            None => f.write_str(&levels),
        }
    }
}

impl Serialize for Treatment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
