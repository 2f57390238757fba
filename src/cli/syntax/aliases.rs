//! The names that other tools use for commands. Flags declare their own aliases.

use std::ffi::OsString;

/// Each alias of a command, and the arguments that it stands for. A clap alias cannot point into a group, so
/// the arguments are rewritten before they are parsed.
pub(crate) const COMMANDS: &[(&str, &str)] = &[
    ("set", "put"),
    ("rm", "delete"),
    ("del", "delete"),
    ("ls", "list"),
    ("keys", "list"),
    ("serve", "node"),
    ("simulate", "experiment run"),
    ("version", "--version"),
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
