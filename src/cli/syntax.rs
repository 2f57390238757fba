//! Parsing of the command line: aliases, the layout of the help, and usage errors.

pub(crate) mod aliases;
mod help;
mod suggestions;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use chinwag_text::{shell, terminal};
use clap::error::ErrorKind;
use clap::{FromArgMatches, Subcommand};

use super::{Command, Invocation, study};

/// Parses a command line, whose first argument is the program's name. Requests for help and for the version
/// are returned as errors, which print the requested text.
pub(crate) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Invocation, clap::Error> {
    let args = aliases::expand(args.into_iter().collect());
    let matches =
        definition::<Invocation>().try_get_matches_from(&args).map_err(|error| match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => reject_accidental_help(error, &args),
            _ => usage_error(error, &args),
        })?;
    Invocation::from_arg_matches(&matches)
}

/// Adds suggestions to a usage error. clap quotes a misplaced argument, so the error is produced again from a
/// command line whose URLs have no passwords.
fn usage_error(error: clap::Error, args: &[OsString]) -> clap::Error {
    let args: Vec<_> = args.iter().map(study::without_password).collect();
    suggestions::improve(definition::<Invocation>().try_get_matches_from(&args).err().unwrap_or(error), &args)
}

/// Returns the definition of the documented commands.
pub(crate) fn documented() -> clap::Command {
    definition::<Command>()
}

fn definition<S: Subcommand>() -> clap::Command {
    let root = S::augment_subcommands(clap::Command::new("chinwag"))
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true);
    help::lay_out(root)
}

/// Returns the visible commands below `parent`, each group before its subcommands. Each command comes with its
/// path from `parent`, such as `cluster status`.
pub(crate) fn descendants(parent: &clap::Command) -> Vec<(String, &clap::Command)> {
    let mut commands = Vec::new();
    for child in parent.get_subcommands().filter(|child| child.get_name() != "help" && !child.is_hide_set()) {
        let name = child.get_name();
        commands.push((name.to_owned(), child));
        commands.extend(
            descendants(child).into_iter().map(|(path, command)| (format!("{name} {path}"), command)),
        );
    }
    commands
}

/// Prints a usage error or the requested help, and exits.
pub(crate) fn exit_with(error: &clap::Error) -> ! {
    // clap repeats an argument unchanged, and a file name that the shell has expanded may come from another person.
    if error.use_stderr()
        && std::env::args_os().any(|arg| arg.to_string_lossy().contains(terminal::is_control))
    {
        super::output::print_stderr(error.render().to_string().trim_end());
        std::process::exit(error.exit_code());
    }
    error.exit()
}

/// Turns a help or version request into an unknown-argument error if a value such as `-hidden` caused it.
///
/// clap reads `put key -hidden` as `-h`, so the command would otherwise print help and succeed without
/// writing.
fn reject_accidental_help(error: clap::Error, args: &[OsString]) -> clap::Error {
    let mut args = args.iter().take_while(|arg| *arg != "--").map(|arg| arg.to_string_lossy());
    let value = args.find(|arg| arg.len() > 2 && (arg.starts_with("-h") || arg.starts_with("-V")));
    value.map_or(error, |value| {
        let message = format!(
            "unexpected argument '{value}' found\n\n  tip: to pass '{value}' as a value, use `-- {}`",
            shell::quote(&*value)
        );
        documented().error(ErrorKind::UnknownArgument, message)
    })
}
