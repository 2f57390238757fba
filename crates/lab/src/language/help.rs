//! Renders the command table as the output of `help`, and as the manual's reference page.

use super::SyntaxError;
use super::arguments::Parsed;
use super::options::{OptionHelp, REQUEST_OPTIONS};
use super::table::{self, CONDITIONS, CommandHelp, Dialect, GROUPS};
use crate::failure::FailureCode;
use crate::text::{join, wrap};

/// The introductory example. The examples of all commands continue it.
pub(super) const FIRST_SCRIPT: &str = "cluster a b c\nclient x at a\nx put cart milk\nx get cart";

const SYNTAX: &[&str] = &[
    "Each line has one command. `#` begins a comment. Put a key or a value in quotes if it has spaces. \
     Options follow the arguments, and are written as `name=value`.",
    "A LINK names two nodes: `a b` means both directions, and `a -> b` means only from a to b. A DURATION is \
     a number with a unit, such as `50ms`, `2s` or `1m`, and is at most `1h`, except in the settings of a bucket.",
    "Simulated time passes only while a command waits for something. A request waits for its response, \
     unless the line ends with `&`. Inspection commands, such as `store`, take no simulated time and send no \
     messages.",
    "A comment that begins with `#?` is a question, and one that begins with `#!` is your prediction. Exported \
     scripts and replays keep both.",
    "In a script, lines that begin with `>` are the expected output of the command above them. `chinwag lab \
     --check FILE` compares these lines with the actual output, and `--update` rewrites them to match it.",
];

const TERMS: &[(&str, &str)] = &[
    ("N, R, W", "Each key is stored on N nodes, its replicas. A get waits for R of them, and a put for W."),
    ("coordinator", "The node that sends a client's request to the replicas and collects their responses."),
    ("partition", "A slice of the hash ring. All keys of a partition have the same replicas."),
    (
        "primary, fallback",
        "A primary is one of a key's N replicas. A fallback is used in place of an unreachable primary.",
    ),
    ("stale read", "A get that misses a write which was acknowledged before the get began."),
    ("history", "All reads and writes of the clients, with their times and results."),
    ("siblings", "Concurrent values of one key: each was written without knowledge of the others."),
    ("causal context", "The versions that a client has seen. The client's next put replaces them."),
    ("hint", "A write that a node stores for an unreachable primary, and delivers later."),
    ("tombstone", "The marker that a delete writes in place of a value."),
    ("anti-entropy", "The background process in which two replicas find and repair their differences."),
    ("voter", "A node that votes on ring changes. Each change needs a majority of the voters."),
];

pub(super) fn topics() -> impl Iterator<Item = &'static str> {
    table::commands().map(|it| it.name).chain(["syntax", "terms", "errors"])
}

/// Returns the help on `topic`, or the overview.
pub(super) fn help(topic: Option<&str>, dialect: Dialect) -> Parsed<String> {
    match topic {
        None => Ok(overview(dialect)),
        Some("syntax") => Ok(join(SYNTAX.iter().map(|paragraph| wrap(paragraph, "")), "\n")),
        Some("terms") => Ok(TERMS.iter().map(|(term, meaning)| definition(term, meaning)).collect()),
        Some("errors") => Ok(FailureCode::ALL.map(|code| definition(code.name(), code.meaning())).concat()),
        Some(name) => {
            let option = || table::commands().find_map(|command| Some((command, command.option(name)?)));
            let option_help = |(command, option): (&CommandHelp, &OptionHelp)| {
                format!("{}See `help {}`.", definition(&option.usage(), option.meaning), command.name)
            };
            table::find(name).map(command_help).or_else(|| option().map(option_help)).ok_or_else(|| {
                SyntaxError::unknown("topic", name, topics()).or_hint("`help` lists the topics")
            })
        }
    }
}

fn overview(dialect: Dialect) -> String {
    let mut text = String::new();
    for (heading, commands) in GROUPS.iter().filter(|(_, commands)| commands.iter().any(|it| dialect.has(it)))
    {
        text += &format!("{heading}:\n");
        let commands = commands.iter().filter(|command| dialect.has(command));
        text.extend(commands.map(|command| format!("  {:<28} {}\n", command.usage, command.summary)));
    }
    if dialect != Dialect::Lab {
        return text
            + "\n`status` lists the nodes.\nA LINK is `a b` for both directions, or `a -> b` for one.\n\
            `help COMMAND` shows a command's options.";
    }
    format!(
        "{text}\nExample:\n{}\nA LINK is `a b` for both directions, or `a -> b` for one.\n\
         `help COMMAND` shows a command's options, such as the consistency level.\n\
         See also `help syntax`, `help terms` and `help errors`.",
        wrap(FIRST_SCRIPT, "  ")
    )
}

fn synopsis(command: &CommandHelp) -> String {
    format!("{}{}", command.usage, if command.option_sets.is_empty() { "" } else { " [OPTION...]" })
}

fn command_help(command: &CommandHelp) -> String {
    let mut text = format!(
        "{}\n\n{}",
        synopsis(command),
        wrap(&format!("{}. {}", command.summary, command.details), "")
    );
    if command.name == "expect" {
        text += "\nConditions:\n";
        text.extend(CONDITIONS.iter().map(|(usage, meaning)| definition(usage, meaning)));
    }
    if !command.option_sets.is_empty() {
        text += "\nOptions:\n";
        text.extend(command.options().map(|option| definition(&option.usage(), option.meaning)));
    }
    format!("{text}\nExample:\n{}", wrap(command.example, "  "))
}

fn definition(term: &str, meaning: &str) -> String {
    wrap(term, "  ") + &wrap(meaning, "      ")
}

/// Returns the manual's page on the lab's language, in Markdown.
pub fn reference_page() -> String {
    let item = |term: &str, meaning: &str| format!("- `{term}`: {meaning}");
    let options =
        |set: &[OptionHelp]| join(set.iter().map(|option| item(&option.usage(), option.meaning)), "\n");
    let code = |lines: &str| format!("```text\n{lines}\n```");
    let mut blocks = vec![
        "# The lab language".to_owned(),
        "<!-- Generated from crates/lab/src/language/table.rs by: UPDATE_DOCS=1 cargo test -p chinwag-lab --features long generated -->".to_owned(),
        "This page lists the commands of [the lab](../how-to/lab.md). At the lab's prompt, `help` prints the same \
         text. Each example assumes that these commands have already run:".to_owned(),
        code(FIRST_SCRIPT),
        "## Syntax".to_owned(),
        SYNTAX.join("\n\n"),
    ];
    for (heading, commands) in GROUPS {
        blocks.push(format!("## {heading}"));
        for command in *commands {
            blocks.push(format!(
                "### {}\n\n`{}`\n\n{}. {}",
                command.name,
                synopsis(command),
                command.summary,
                command.details
            ));
            let mut items = Vec::from_iter(command.option_sets.iter().map(|&set| {
                if set == REQUEST_OPTIONS {
                    "- The [request options](#request-options).".to_owned()
                } else {
                    options(set)
                }
            }));
            if command.name == "expect" {
                items.extend(CONDITIONS.iter().map(|(usage, meaning)| item(usage, meaning)));
            }
            blocks.extend((!items.is_empty()).then(|| items.join("\n")));
            blocks.push(code(command.example));
        }
    }
    blocks.extend([
        "## Request options\n\nOptions on a request override the client's options, and the client's options override the cluster's defaults.".to_owned(),
        options(REQUEST_OPTIONS),
        "## Errors\n\nA command that fails prints `error (CODE)` and the reason, and the script continues.".to_owned(),
        join(FailureCode::ALL.map(|code| item(code.name(), code.meaning())), "\n"),
    ]);
    blocks.join("\n\n") + "\n"
}
