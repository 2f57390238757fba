//! Other names for commands and environment variables. Flags declare their own aliases.

use std::env;
use std::ffi::OsString;

/// Each alias of a command, and the arguments that it stands for. A clap alias cannot point into a group, so
/// the arguments are rewritten before they are parsed.
pub(crate) const COMMANDS: &[(&str, &str)] = &[
    // The names that other tools use.
    ("set", "put"),
    ("rm", "delete"),
    ("del", "delete"),
    ("ls", "list"),
    ("keys", "list"),
    ("serve", "node"),
    ("simulate", "experiment run"),
    ("version", "--version"),
    // The names from before the commands were grouped.
    ("status", "cluster status"),
    ("members", "cluster members"),
    ("ring", "cluster ring"),
    ("join", "cluster join"),
    ("remove", "cluster remove"),
    ("replace", "cluster replace"),
    ("recover", "cluster recover"),
    ("repair", "cluster repair"),
    ("anti-entropy", "cluster anti-entropy"),
    ("metrics", "cluster metrics"),
    ("dump", "cluster dump"),
    ("bench", "cluster bench"),
    ("leave", "cluster decommission"),
    ("cas", "register cas"),
    ("resolve", "register resolve"),
    ("lock", "register lock"),
    ("secret", "auth secret"),
    ("backup", "store backup"),
    ("restore", "store restore"),
    ("observe", "experiment run"),
    ("sweep", "experiment sweep"),
    ("advise", "experiment advise"),
    ("soak", "experiment soak"),
    ("report", "experiment report"),
    ("compare", "experiment compare"),
    ("explain", "experiment explain"),
    ("check", "experiment check"),
    ("predict", "experiment predict"),
    ("export", "experiment export"),
    ("completions", "generate completions"),
    ("man", "generate man"),
    ("schema", "generate schema"),
];

/// Expands the alias in `chinwag ALIAS ...` or `chinwag help ALIAS`.
pub(super) fn expand(mut args: Vec<OsString>) -> Vec<OsString> {
    let position = if args.get(1).is_some_and(|arg| arg == "help") { 2 } else { 1 };
    if let Some(name) = args.get(position)
        && let Some((_, expansion)) = COMMANDS.iter().find(|(alias, _)| name == alias)
    {
        args.splice(position..=position, expansion.split(' ').map(OsString::from));
    }
    args
}

/// Returns the environment variable from which to read a renamed setting: `former` if only that variable is
/// set, and otherwise `current`.
pub(crate) fn renamed_variable(current: &'static str, former: &'static str) -> &'static str {
    if env::var_os(current).is_none() && env::var_os(former).is_some() { former } else { current }
}
