//! The reference page of the commands and their flags.

use std::collections::BTreeMap;

use clap::{Arg, Command};

use super::markdown::Page;
use crate::cli::HEADINGS;
use crate::cli::syntax::{aliases, descendants};

/// Returns the page for `root`, which must have been built. `settings` is the text of the page on settings.
pub(super) fn page(root: &Command, settings: String) -> Page {
    let mut page = Page::new("Commands");
    page.paragraph(
        "This page has the text that `--help` prints for each command. An option that several commands \
         share is described once, and an option that is also a setting is described in \
         [Settings](settings.md), with underscores in place of hyphens.",
    );
    for (heading, names) in HEADINGS {
        page.paragraph(&format!("**{heading}**"));
        page.list(names.iter().filter_map(|name| Some(summary(name, root.find_subcommand(name)?))));
    }
    let mut options = Options { settings, first_uses: BTreeMap::new() };
    for (path, command) in descendants(root) {
        page.heading(1 + path.split(' ').count(), &format!("chinwag {path}"));
        page.text(&command.get_long_about().or_else(|| command.get_about()).unwrap_or_default().to_string());
        let children = descendants(command).into_iter().filter(|(name, _)| !name.contains(' '));
        if command.has_subcommands() {
            page.list(children.map(|(name, child)| summary(&format!("{path} {name}"), child)));
        }
        if !command.is_subcommand_required_set() {
            page.code("text", &command.clone().render_usage().to_string());
            add_examples(&mut page, command);
            options.add(&mut page, &path, command);
        }
    }
    page.heading(2, "Aliases");
    page.paragraph("The following names are also accepted in place of a command.");
    page.list(aliases::COMMANDS.iter().map(|(alias, expansion)| format!("`{alias}` means `{expansion}`.")));
    page.heading(2, "Exit codes");
    page.paragraph("See [Errors and exit codes](errors.md#exit-codes).");
    page
}

fn link(path: &str) -> String {
    format!("[`{path}`](#chinwag-{})", path.replace(' ', "-"))
}

fn summary(path: &str, command: &Command) -> String {
    format!("{}: {}.", link(path), command.get_about().unwrap_or_default())
}

fn add_examples(page: &mut Page, command: &Command) {
    let text = command.get_after_long_help().unwrap_or_default().to_string();
    if let Some((_, examples)) = text.split_once("Examples:\n") {
        page.code("sh", &examples.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
    }
}

/// Describes each option once, and links to that description from the other commands.
struct Options {
    /// The page of the settings.
    settings: String,
    /// Maps the text of an option, or of all options under a heading, to the first command that has it.
    first_uses: BTreeMap<String, String>,
}

impl Options {
    /// Lists the arguments of `command` by heading.
    fn add(&mut self, page: &mut Page, path: &str, command: &Command) {
        let mut sections = BTreeMap::<_, Vec<&Arg>>::new();
        for arg in command.get_positionals().chain(flags(command)) {
            sections.entry(arg.get_help_heading()).or_default().push(arg);
        }
        for (heading, args) in sections {
            if let Some(heading) = heading {
                if let Some(first) = self.earlier_use(path, args.iter().copied().map(entry).collect()) {
                    page.paragraph(&format!("**{heading} options** are the same as for {first}."));
                    continue;
                }
                page.paragraph(&format!("**{heading} options**"));
            }
            let mut shared = BTreeMap::<String, Vec<String>>::new();
            for arg in args {
                let target = self.setting(path, arg).or_else(|| self.earlier_use(path, entry(arg)));
                match target.zip(arg.get_long()) {
                    Some((target, name)) => shared.entry(target).or_default().push(format!("`--{name}`")),
                    None => page.paragraph(&entry(arg)),
                }
            }
            for (target, names) in shared {
                page.list([format!("{}: see {target}.", names.join(", "))]);
            }
        }
    }

    /// Records that the command at `path` has `text`. Returns a link if an earlier command has it too.
    fn earlier_use(&mut self, path: &str, text: String) -> Option<String> {
        let first = self.first_uses.entry(text).or_insert_with(|| path.to_owned()).as_str();
        (first != path).then(|| link(first))
    }

    /// Returns a link to the command's settings, if one of them has the name and the text of `arg`.
    fn setting(&self, path: &str, arg: &Arg) -> Option<String> {
        let kind = match path.split(' ').next()? {
            "node" | "gateway" => "Node",
            "bucket" => "Bucket",
            "experiment" => "Experiment",
            _ => return None,
        };
        let section = self.settings.split("\n## ").find(|section| section.starts_with(kind))?;
        let mut setting = Page::default();
        setting.entry(&arg.get_long()?.replace('-', "_"), &[&description(arg)]);
        (section.contains(&setting.to_string()) && section.contains(facts(arg, "").trim()))
            .then(|| format!("[{kind} settings](settings.md#{}-settings)", kind.to_lowercase()))
    }
}

fn entry(arg: &Arg) -> String {
    let mut page = Page::default();
    page.entry(&arg.to_string(), &[&description(arg), &facts(arg, "--")]);
    page.to_string()
}

/// Returns the documented flags of `command`, except `--help`.
pub(super) fn flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_long().is_some_and(|name| name != "help"))
}

/// Returns the help text of `arg`, and that of each of its values.
pub(super) fn description(arg: &Arg) -> String {
    let mut text = arg.get_long_help().or_else(|| arg.get_help()).unwrap_or_default().to_string();
    for value in arg.get_possible_values() {
        text.extend(value.get_help().map(|help| format!("\n\n`{}`: {help}", value.get_name())));
    }
    text
}

/// Describes the values, the default, the environment variable and the aliases of `arg`.
pub(super) fn facts(arg: &Arg, alias_prefix: &str) -> String {
    let values = arg
        .get_possible_values()
        .into_iter()
        .filter(|value| value.get_help().is_none() && !value.is_hide_set());
    let defaults = arg.get_default_values().iter().filter(|_| arg.get_action().takes_values());
    let aliases = arg.get_all_aliases().unwrap_or_default();
    let facts: [(&str, Vec<String>); 4] = [
        ("Values", values.map(|value| value.get_name().to_owned()).collect()),
        ("Default", defaults.map(|value| value.display().to_string()).collect()),
        ("Environment variable", arg.get_env().iter().map(|name| name.display().to_string()).collect()),
        ("Also accepted as", aliases.iter().map(|alias| format!("{alias_prefix}{alias}")).collect()),
    ];
    let facts = facts.iter().filter(|(_, items)| !items.is_empty());
    facts.map(|(label, items)| format!("{label}: `{}`. ", items.join("`, `"))).collect()
}
