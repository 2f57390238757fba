//! The commands and options that a challenge allows.

use std::collections::BTreeSet;

use super::SyntaxError;
use super::arguments::{Arguments, Parsed, from_str};
use super::table::{self, CommandHelp};
use crate::text::{counted, join, or_else};

/// The restrictions that `allow` has set.
#[derive(Debug, Clone)]
pub(super) struct Permissions {
    /// The names of the commands and options. The name of an option ends in `=`.
    names: BTreeSet<String>,
    commands_max: Option<usize>,
    commands_used: usize,
}

impl Permissions {
    /// Parses the arguments of `allow`.
    pub(super) fn parse(arguments: &mut Arguments) -> Parsed<Self> {
        let commands_max = arguments.option("commands", from_str)?;
        if arguments.words.is_empty() {
            return Err(arguments.missing("the names of commands"));
        }
        let options = allowable().flat_map(CommandHelp::options).map(|option| format!("{}=", option.name));
        let known = BTreeSet::from_iter(allowable_commands().map(str::to_owned).chain(options));
        let names = BTreeSet::from_iter(arguments.words.drain(..));
        match names.difference(&known).next() {
            Some(name) if table::find(name).is_some() => {
                let rule = if is_always_allowed(name) { "is always allowed" } else { "cannot be allowed" };
                Err(SyntaxError::new(format!("`{name}` {rule}")).or_hint(format!("leave out `{name}`")))
            }
            Some(name) => {
                Err(SyntaxError::unknown("command or option", name, known.iter().map(String::as_str)))
            }
            None => Ok(Self { names, commands_max, commands_used: 0 }),
        }
    }

    /// Checks that `command` is allowed, and counts it.
    pub(super) fn admit(&mut self, command: &CommandHelp) -> Parsed<()> {
        if !table::needs_permission(command) {
            return Ok(());
        }
        if !self.names.contains(command.name) {
            return Err(SyntaxError::new(format!("this challenge does not allow `{}`", command.name))
                .or_hint(format!(
                    "it allows {}, and the commands that let time pass or inspect the cluster",
                    self.list(false)
                )));
        }
        if self.commands_max == Some(self.commands_used) {
            let message = format!("this challenge allows only {}", counted(self.commands_used, "command"));
            return Err(SyntaxError::new(message).or_hint(
                "start again; the commands that let time pass or inspect the cluster do not count",
            ));
        }
        self.commands_used += 1;
        Ok(())
    }

    /// Checks an option of an allowed command. `nth` only selects a message, so it needs no permission.
    pub(super) fn check_option(&self, command: &CommandHelp, name: &str) -> Parsed<()> {
        if !table::needs_permission(command) || name == "nth" || self.names.contains(&format!("{name}=")) {
            return Ok(());
        }
        Err(SyntaxError::new(format!("this challenge does not allow the option `{name}=`"))
            .or_hint(format!("it allows {}", or_else(self.list(true), "no options"))))
    }

    fn list(&self, options: bool) -> String {
        join(
            self.names.iter().filter(|name| name.ends_with('=') == options).map(|name| format!("`{name}`")),
            ", ",
        )
    }
}

fn is_always_allowed(name: &str) -> bool {
    name != "cluster" && table::find(name).is_some_and(|command| !table::needs_permission(command))
}

fn allowable() -> impl Iterator<Item = &'static CommandHelp> {
    table::commands().filter(|it| table::needs_permission(it) && !["goal", "allow"].contains(&it.name))
}

/// Returns the names of the commands that `allow` accepts.
pub(super) fn allowable_commands() -> impl Iterator<Item = &'static str> {
    allowable().map(|command| command.name)
}
