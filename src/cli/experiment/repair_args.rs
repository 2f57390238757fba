//! The flags that enable or disable each repair mechanism in an experiment, and their conversion back to
//! flags for a replay command.

use std::time::Duration;

use chinwag_observer::lab::{ClusterPlan, ClusterShape};
use serde_json::{Value as Json, json};

use crate::cli::server::node::Switch;

const DEFAULT_INTERVAL: AntiEntropyInterval = AntiEntropyInterval(Some(ClusterPlan::ANTI_ENTROPY_INTERVAL));

/// The flags for the three repair mechanisms. Each can be disabled to study the others in isolation.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Repair")]
pub(crate) struct RepairArgs {
    /// Whether reads update the replicas that returned stale data
    #[arg(long, value_name = "SWITCH", value_enum, default_value_t = Switch::On)]
    read_repair: Switch,

    /// Whether writes for an unreachable replica are stored as hints and delivered later
    #[arg(long, value_name = "SWITCH", value_enum, default_value_t = Switch::On)]
    hinted_handoff: Switch,

    /// Mean interval between a node's anti-entropy rounds, e.g. 5s, or `off`
    #[arg(long, value_name = "TIME", default_value_t = DEFAULT_INTERVAL, value_parser = parse_interval)]
    anti_entropy: AntiEntropyInterval,
}

/// The mean time between two anti-entropy rounds, or `None` if anti-entropy is off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AntiEntropyInterval(Option<Duration>);

impl std::fmt::Display for AntiEntropyInterval {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(interval) => humantime::format_duration(interval).fmt(f),
            None => f.write_str("off"),
        }
    }
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{0}; give `off`, or a time such as 5s")]
struct ParseIntervalError(#[from] humantime::DurationError);

fn parse_interval(text: &str) -> Result<AntiEntropyInterval, ParseIntervalError> {
    if text == "off" {
        return Ok(AntiEntropyInterval(None));
    }
    Ok(AntiEntropyInterval(Some(humantime::parse_duration(text)?)))
}

impl RepairArgs {
    /// Returns the plan for a cluster of `topology` with these repair settings.
    pub(crate) fn cluster(&self, topology: ClusterShape) -> ClusterPlan {
        ClusterPlan {
            anti_entropy: self.anti_entropy.0,
            read_repair: self.read_repair == Switch::On,
            hinted_handoff: self.hinted_handoff == Switch::On,
            ..ClusterPlan::new(topology)
        }
    }

    /// Returns the settings as name-value pairs, to be recorded with the run.
    pub(crate) fn configuration(&self) -> [(&'static str, Json); 3] {
        [
            ("read_repair", json!(self.read_repair == Switch::On)),
            ("hinted_handoff", json!(self.hinted_handoff == Switch::On)),
            ("anti_entropy_ms", json!(self.anti_entropy.0.map(|it| it.as_millis()))),
        ]
    }

    /// Returns the command-line flags that reproduce these settings, omitting those that have their default
    /// value.
    pub(crate) fn flags(&self) -> String {
        let switch = |name: &str, switch: Switch| match switch {
            Switch::On => String::new(),
            Switch::Off => format!(" --{name} off"),
        };
        let anti_entropy_flag = match self.anti_entropy {
            DEFAULT_INTERVAL => String::new(),
            // A duration with several units is formatted with spaces between them.
            interval => format!(" --anti-entropy {}", interval.to_string().replace(' ', "")),
        };
        switch("read-repair", self.read_repair)
            + &switch("hinted-handoff", self.hinted_handoff)
            + &anti_entropy_flag
    }
}

#[cfg(test)]
mod tests {
    use chinwag_node::membership::Preset;
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Flags {
        #[command(flatten)]
        repairs: RepairArgs,
    }

    fn parse(flags: &str) -> RepairArgs {
        Flags::parse_from(format!("chinwag {flags}").split_whitespace()).repairs
    }

    fn settings(repairs: &RepairArgs) -> (bool, bool, Option<Duration>) {
        let plan = repairs.cluster(ClusterShape::Preset(Preset::FourNode));
        (plan.read_repair, plan.hinted_handoff, plan.anti_entropy)
    }

    #[test]
    fn each_mechanism_can_be_disabled_and_flags_round_trip() {
        let second = Some(Duration::from_secs(1));
        let cases = [
            ("", (true, true, second), ""),
            ("--read-repair off", (false, true, second), " --read-repair off"),
            ("--hinted-handoff off --read-repair on", (true, false, second), " --hinted-handoff off"),
            ("--anti-entropy off", (true, true, None), " --anti-entropy off"),
            ("--anti-entropy 1s", (true, true, second), ""),
            (
                "--anti-entropy 1500ms",
                (true, true, Some(Duration::from_millis(1500))),
                " --anti-entropy 1s500ms",
            ),
        ];
        for (given, expected, flags) in cases {
            let repairs = parse(given);
            assert_eq!((settings(&repairs), repairs.flags().as_str()), (expected, flags), "{given}");
            assert_eq!(settings(&parse(flags)), expected, "{given}");
        }
        let configuration = parse("--read-repair off --anti-entropy off").configuration();
        let expected =
            [("read_repair", json!(false)), ("hinted_handoff", json!(true)), ("anti_entropy_ms", Json::Null)];
        assert_eq!(configuration, expected);
    }

    #[test]
    fn invalid_interval_is_rejected() {
        for text in ["5", "never", ""] {
            assert!(
                parse_interval(text).is_err_and(|error| error.to_string().contains("such as 5s")),
                "{text}"
            );
        }
    }
}
