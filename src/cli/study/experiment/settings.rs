//! The flags that override the settings of an experiment file. The experiment file's parser validates their
//! values, and the file's schema supplies their help texts.

use chinwag_observer::spec::{Override, setting_description};
use chinwag_text::shell::quote;
use clap::{Arg, ArgAction, ArgMatches, Command};
use toml::Value;

/// A flag that overrides one setting.
#[derive(Debug, Clone, Copy)]
struct Flag {
    name: &'static str,
    /// The setting's symbol in the Dynamo paper, which is accepted as an abbreviation of the flag.
    symbol: Option<&'static str>,
    /// The setting's key.
    key: &'static str,
    value: FlagValue,
    /// The help text, if the setting's description does not fit.
    help: Option<&'static str>,
}

#[derive(Debug, Clone, Copy)]
enum FlagValue {
    /// The flag takes a value, which has this name in the help.
    Named(&'static str),
    /// The flag takes no value, and stands for this one.
    Implied(&'static str),
}

use FlagValue::{Implied, Named};

const fn flag(name: &'static str, key: &'static str, value: FlagValue) -> Flag {
    Flag { name, symbol: None, key, value, help: None }
}

/// The flags, by their heading in the help.
const FLAGS: [(&str, &[Flag]); 3] = [
    (
        "Experiment",
        &[
            flag("nodes", "nodes", Named("COUNT")),
            flag("preset", "preset", Named("PRESET")),
            flag("duration", "duration", Named("TIME"))
                .help("How long the workload runs, e.g. 2m. Default: 20s"),
        ],
    ),
    (
        "Replication",
        &[
            flag("like", "like", Named("STORE")),
            flag("n", "n", Named("N")),
            flag("consistency", "consistency", Named("LEVEL,...")),
            flag("r", "r", Named("LEVEL")),
            flag("write-consistency", "write_consistency", Named("LEVEL")).symbol("w"),
            flag("strict", "strict", Implied("true")),
            flag("max-staleness", "max_staleness", Named("TIME")),
            flag("kind", "kind", Named("KIND")),
            flag("timestamps", "timestamps", Named("CLOCK")),
            flag("read-fanout", "read_fanout", Named("REPLICAS")),
            flag("speculative-retry", "speculative_retry", Named("TIME")),
            flag("read-repair", "read_repair", Named("WHEN")),
            flag("hinted-handoff", "hinted_handoff", Named("SWITCH")),
            flag("hint-window", "hint_window", Named("TIME")),
            flag("hint-period", "hint_period", Named("TIME")),
            flag("anti-entropy", "anti_entropy", Named("TIME")),
            flag("catch-up", "catch_up", Named("SWITCH")),
            flag("require-convergence", "require_convergence", Implied("true")),
        ],
    ),
    (
        "Workload",
        &[
            flag("workload", "workload", Named("WORKLOAD")),
            flag("reads", "reads", Named("FRACTION")),
            flag("deletes", "deletes", Named("FRACTION")),
            flag("rate", "rate", Named("OPS")),
            flag("arrivals", "arrivals", Named("PROCESS")),
            flag("closed", "workload.arrivals", Implied("closed")).help("Shorthand for --arrivals closed"),
            flag("think", "think", Named("TIME")),
            flag("clients", "clients", Named("COUNT")),
            flag("routing", "routing", Named("ROUTING")),
            flag("guarantee", "guarantee", Named("GUARANTEE,...")),
            flag("timeout", "timeout", Named("TIME")),
            flag("probe-until", "probe_until", Named("TIME")),
            flag("records", "records", Named("COUNT")),
            flag("keys", "keys", Named("DISTRIBUTION")),
            flag("pattern", "pattern", Named("PATTERN")),
            flag("lists", "lists", Named("LIST,...")),
            flag("value-bytes", "value_bytes", Named("BYTES")),
            flag("ramp", "ramp", Named("TIME")),
            flag("warm-up", "warm_up", Named("TIME")),
            flag("writes-until", "writes_until", Named("WHEN")),
            flag("trace", "trace", Named("FILE")),
            flag("trace-speed", "trace_speed", Named("FACTOR")),
        ],
    ),
];

/// The flags that `-h` shows.
const COMMON: [&str; 4] = ["nodes", "duration", "n", "consistency"];

/// The pairs of flags that exclude each other.
const CONFLICTS: [(&str, &str); 4] =
    [("nodes", "preset"), ("consistency", "r"), ("closed", "rate"), ("closed", "arrivals")];

/// The name of the flag that overrides any setting.
const SET: &str = "set";

fn all_flags() -> impl Iterator<Item = Flag> {
    FLAGS.into_iter().flat_map(|(_, flags)| flags).copied()
}

impl Flag {
    const fn help(self, help: &'static str) -> Self {
        Self { help: Some(help), ..self }
    }

    const fn symbol(self, symbol: &'static str) -> Self {
        Self { symbol: Some(symbol), ..self }
    }

    fn conflicts(self) -> impl Iterator<Item = &'static str> {
        CONFLICTS.into_iter().filter(move |(one, _)| *one == self.name).map(|(_, other)| other)
    }

    fn to_arg(self) -> Arg {
        let help = self.help.or_else(|| setting_description(self.key)).unwrap_or_default();
        let paragraphs: Vec<String> = help.split("\n\n").map(|lines| lines.replace('\n', " ")).collect();
        let arg = Arg::new(self.name)
            .long(self.name)
            .visible_aliases(self.symbol)
            .hide_short_help(!COMMON.contains(&self.name))
            .conflicts_with_all(self.conflicts())
            .help(paragraphs[0].trim_end_matches('.').to_owned())
            .long_help(paragraphs.join("\n\n"));
        match self.value {
            Named(name) => arg.value_name(name).allow_negative_numbers(true),
            Implied(value) => arg.action(ArgAction::Set).num_args(0).default_missing_value(value),
        }
    }
}

/// The settings that were given on the command line.
#[derive(Debug, Clone, Default)]
pub(crate) struct SettingsArgs {
    /// The paths and values of `--set`.
    assignments: Vec<(String, String)>,
    /// The other flags and their values, which take precedence over `--set`.
    given: Vec<(Flag, String)>,
}

impl SettingsArgs {
    /// Returns the settings of `--set` flags with these paths and values.
    pub(crate) const fn from_assignments(assignments: Vec<(String, String)>) -> Self {
        Self { assignments, given: Vec::new() }
    }

    pub(crate) fn overrides(&self) -> Vec<Override> {
        let assignments = self
            .assignments
            .iter()
            .map(|(path, text)| Override::new(format!("--{SET} {path}"), path, parse_value(text)));
        let given = self
            .given
            .iter()
            .map(|(flag, text)| Override::new(format!("--{}", flag.name), flag.key, parse_value(text)));
        assignments.chain(given).collect()
    }

    /// Returns true if the flag `name` was given.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.given.iter().any(|(flag, _)| flag.name == name)
    }

    /// Returns a copy in which the flag `name` has `value`, without the flags that conflict with it.
    pub(crate) fn with(&self, name: &str, value: impl ToString) -> Self {
        let added = all_flags().find(|flag| flag.name == name).expect("callers name an existing flag");
        let mut settings = self.clone();
        settings
            .given
            .retain(|(flag, _)| flag.name != name && added.conflicts().all(|other| other != flag.name));
        settings.given.push((added, value.to_string()));
        settings
    }

    /// Returns the flags as shell words, each preceded by a space.
    pub(crate) fn flags(&self) -> String {
        let assignments = self
            .assignments
            .iter()
            .map(|(path, text)| format!(" --{SET} {}", quote(format!("{path}={text}"))));
        let given = self.given.iter().map(|(flag, text)| match flag.value {
            Implied(_) => format!(" --{}", flag.name),
            Named(_) => format!(" --{} {}", flag.name, quote(text)),
        });
        assignments.chain(given).collect()
    }
}

/// Reads `text` as a TOML value or a number. Any other text is a string, so strings need no quotes.
fn parse_value(text: &str) -> Value {
    text.parse().or_else(|_| text.parse().map(Value::Float)).unwrap_or_else(|_| text.into())
}

#[derive(Debug, thiserror::Error)]
#[error("expected PATH=VALUE, such as links.drop=0.01")]
struct ParseAssignmentError;

fn parse_assignment(text: &str) -> Result<(String, String), ParseAssignmentError> {
    let (path, value) = text.split_once('=').ok_or(ParseAssignmentError)?;
    Ok((path.trim().to_owned(), value.trim().to_owned()))
}

impl clap::Args for SettingsArgs {
    fn augment_args(command: Command) -> Command {
        let set = Arg::new(SET)
            .long(SET)
            .value_name("PATH=VALUE")
            .action(ArgAction::Append)
            .value_parser(parse_assignment)
            .help_heading(FLAGS[0].0)
            .help("Override any setting, e.g. links.drop=0.01; may be repeated");
        let flags = FLAGS
            .into_iter()
            .flat_map(|(heading, flags)| flags.iter().map(move |flag| flag.to_arg().help_heading(heading)));
        command.args(flags).arg(set)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for SettingsArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            assignments: matches.get_many(SET).into_iter().flatten().cloned().collect(),
            given: all_flags()
                .filter_map(|flag| Some((flag, matches.get_one(flag.name).cloned()?)))
                .collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use chinwag_observer::spec::{ExperimentFile, ExperimentSpec};
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Flags {
        #[command(flatten)]
        settings: SettingsArgs,
    }

    fn parse(flags: &str) -> Result<SettingsArgs, clap::Error> {
        Flags::try_parse_from(format!("chinwag {flags}").split_whitespace()).map(|it| it.settings)
    }

    fn resolve(text: &str, flags: &str) -> ExperimentSpec {
        ExperimentFile::parse("x.toml", text).unwrap().resolve(&parse(flags).unwrap().overrides()).unwrap()
    }

    #[test]
    fn flags_equal_the_settings_of_a_file_and_round_trip() {
        let cases = [
            (
                "--nodes 5 --n 5 --r 2 --w all --strict",
                "topology.nodes = 5\nreplication = { n = 5, r = 2, write_consistency = 'all', strict = true }",
            ),
            ("--consistency one,2 --kind lww", "replication = { consistency = ['one', 2], kind = 'lww' }"),
            ("--consistency all --clients 2", "replication.consistency = 'all'\nworkload.clients = 2"),
            ("--set clients=2 --routing pinned", "workload = { clients = 2, routing = 'pinned' }"),
            ("--guarantee causal", "workload.guarantee = 'causal'"),
            ("--read-repair off --hinted-handoff on", "replication.read_repair = 'off'"),
            (
                "--read-fanout nearest --speculative-retry 5ms",
                "replication = { read_fanout = 'nearest', speculative_retry = '5ms' }",
            ),
            (
                "--hinted-handoff off --anti-entropy off",
                "replication = { hinted_handoff = 'off', anti_entropy = 'off' }",
            ),
            ("--workload a --reads .9 --rate 10", "workload = { workload = 'a', reads = 0.9, rate = 10 }"),
            ("--closed --think 5ms", "workload = { arrivals = 'closed', think = '5ms' }"),
            ("--pattern clustered --lists 1,2", "workload = { pattern = 'clustered', lists = [1, 2] }"),
            ("--value-bytes 10..20 --duration 1m", "duration = '1m'\nworkload.value_bytes = '10..20'"),
            ("--set links.latency=5ms --set links.drop=0.1", "links = { latency = '5ms', drop = 0.1 }"),
        ];
        for (flags, text) in cases {
            let expected = resolve(text, "");
            assert_eq!(resolve("", flags), expected, "{flags}");
            assert_eq!(resolve("", &parse(flags).unwrap().flags()), expected, "{flags}");
        }
    }

    #[test]
    fn conflicting_flags_are_rejected_and_never_printed() {
        assert!(parse("--closed --rate 5").is_err() && parse("--r 1 --consistency one").is_err());
        assert_eq!(
            parse("--r 1 --set n=[1]").unwrap().with("consistency", 1).flags(),
            " --set 'n=[1]' --consistency 1"
        );
    }

    #[test]
    fn flags_have_the_names_of_their_settings() {
        for flag in all_flags().filter(|flag| flag.name != "closed") {
            assert_eq!(flag.name.replace('-', "_"), flag.key);
        }
    }

    #[test]
    fn every_flag_has_help() {
        for flag in all_flags() {
            assert!(flag.help.or_else(|| setting_description(flag.key)).is_some(), "{flag:?}");
        }
    }
}
