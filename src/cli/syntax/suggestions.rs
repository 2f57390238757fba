//! Suggestions for mistyped commands and flags. They use only current names, and never name a command or a
//! flag that can destroy data: a user who follows a wrong guess must come to no harm.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::{aliases, descendants, documented};

pub(super) const DESTRUCTIVE_COMMANDS: [&str; 8] = [
    "delete",
    "cluster decommission",
    "cluster remove",
    "cluster replace",
    "cluster recover",
    "auth secret rotate",
    "auth credential revoke",
    "auth role delete",
];

const DESTRUCTIVE_FLAGS: [&str; 4] = ["delete", "data-is-lost", "accept-loss", "yes"];

/// Words that users try for a command, and the command to suggest.
const COMMAND_SYNONYMS: [(&str, &str); 4] =
    [("start", "node"), ("shell", "console"), ("health", "cluster status"), ("nodes", "cluster members")];

/// The words that users try for each flag.
const FLAG_SYNONYMS: [(&str, &[&str]); 5] = [
    ("connect", &["host", "port", "address", "endpoints", "server", "url"]),
    ("listen", &["host", "port", "address", "bind"]),
    ("consistency", &["r", "w", "level", "quorum"]),
    ("seed-node", &["peers", "connect"]),
    ("n", &["replication-factor", "rf"]),
];

/// The lowest Jaro-Winkler similarity, from 0 to 1, at which a name is suggested.
const SIMILARITY_MIN: f64 = 0.8;

/// Replaces clap's suggestion in `error`, which parsing `args` produced.
pub(super) fn improve(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let root = documented();
    let (path, command) = addressed_command(&root, args);
    let typed = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (kind, suggestion) = match error.kind() {
        ErrorKind::InvalidSubcommand => (
            ContextKind::SuggestedSubcommand,
            similar_command(&root, &path, &typed(ContextKind::InvalidSubcommand)),
        ),
        ErrorKind::UnknownArgument if command.is_subcommand_required_set() => {
            let tip = "options must follow the full name of the command";
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            return error;
        }
        ErrorKind::UnknownArgument => {
            (ContextKind::SuggestedArg, similar_flag(command, &typed(ContextKind::InvalidArg)))
        }
        _ => return error,
    };
    if error.remove(kind).is_some() {
        // The usage line would repeat clap's suggestion.
        error.remove(ContextKind::Usage);
    }
    if let Some(suggestion) = suggestion {
        error.remove(ContextKind::Suggested);
        error.insert(kind, ContextValue::String(suggestion));
    }
    error
}

/// Returns the innermost command that `args` name correctly, and its path.
fn addressed_command<'a>(root: &'a Command, args: &[OsString]) -> (String, &'a Command) {
    let mut names = Vec::new();
    let mut command = root;
    while let Some(child) = args.get(names.len() + 1).and_then(|name| command.find_subcommand(name)) {
        names.push(child.get_name());
        command = child;
    }
    (names.join(" "), command)
}

/// Finds the command in `group` whose name or alias resembles `typed`, or an exact match in another group.
fn similar_command(root: &Command, group: &str, typed: &str) -> Option<String> {
    let commands = descendants(root);
    let names = commands.iter().map(|(path, command)| (command.get_name(), path.as_str()));
    let candidates = aliases::COMMANDS.iter().copied().chain(COMMAND_SYNONYMS).chain(names);
    let is_candidate =
        |&(name, path): &(&str, &str)| path != group && (path.starts_with(group) || name == typed);
    let path = most_similar(typed, candidates.filter(is_candidate))?;
    (!DESTRUCTIVE_COMMANDS.contains(&path)).then(|| format!("chinwag {path}"))
}

/// Finds the flag of `command` whose name or alias resembles `typed`.
fn similar_flag(command: &Command, typed: &str) -> Option<String> {
    let mut candidates = vec![("help", "help")];
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
        let Some(long) = arg.get_long() else { continue };
        let mut names = vec![long];
        names.extend(arg.get_all_aliases().unwrap_or_default());
        names.extend(FLAG_SYNONYMS.iter().filter(|(flag, _)| *flag == long).flat_map(|(_, words)| *words));
        candidates.extend(names.into_iter().map(|name| (name, long)));
    }
    let long = most_similar(typed.strip_prefix("--")?, candidates)?;
    (!DESTRUCTIVE_FLAGS.contains(&long)).then(|| format!("--{long}"))
}

/// Takes pairs of a name and a suggestion, and returns the suggestion of the first name that is most similar
/// to `typed`.
fn most_similar<'a>(
    typed: &str,
    candidates: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<&'a str> {
    let typed = typed.to_lowercase();
    candidates
        .into_iter()
        .map(|(name, suggestion)| (strsim::jaro_winkler(&typed, name), suggestion))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .min_by(|(one, _), (other, _)| other.total_cmp(one))
        .map(|(_, suggestion)| suggestion)
}
