//! The console's commands: parsing, help texts and tab completion. Performs no I/O.

use bytes::Bytes;
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_client::{Consistency, Expectation, Guarantees, GuaranteesError};
use chinwag_protocol::wire::ConsistencyError;

use super::words::{self, Word, WordError};
use crate::cli::data::typed::{TypedArgumentError, parse_expiry, parse_field};
use crate::cli::output::table::fields;

/// A parsed console line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PromptCommand {
    Get { key: Bytes, local: bool },
    Put { key: Bytes, value: Bytes, blind: bool, expiry: Option<Expiry> },
    Apply { key: Bytes, operation: TypedOp },
    Delete { key: Bytes },
    Siblings { key: Bytes },
    Resolve { key: Bytes, choice: Resolution },
    Read { key: Bytes },
    Write { key: Bytes, expect: Option<Expectation>, value: Bytes },
    Consistency(Option<Consistency>),
    ShowSession,
    NewSession(Option<Guarantees>),
    Members,
    Ring { key: Option<Bytes> },
    Help(Option<&'static HelpEntry>),
    Quit,
}

impl PromptCommand {
    /// Whether the command writes, so that interrupting it leaves its outcome unknown.
    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Put { .. }
            | Self::Apply { .. }
            | Self::Delete { .. }
            | Self::Resolve { .. }
            | Self::Write { .. } => true,
            Self::Get { .. }
            | Self::Read { .. }
            | Self::Siblings { .. }
            | Self::Consistency(_)
            | Self::ShowSession
            | Self::NewSession(_)
            | Self::Members
            | Self::Ring { .. }
            | Self::Help(_)
            | Self::Quit => false,
        }
    }
}

/// The value to which `resolve` reduces a key's siblings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Resolution {
    /// The sibling with this number, counted from 1.
    Sibling(usize),
    /// A value that the user typed.
    Value(Bytes),
}

/// The line is not a valid command. Nothing was executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum CommandParseError {
    /// The line cannot be split into words.
    #[error(transparent)]
    Words(#[from] WordError),
    /// The first word is not a command.
    #[error("unknown command `{0}`")]
    NoSuchCommand(String),
    /// An argument is missing, unexpected or invalid.
    #[error("usage: {}", .0.usage)]
    Usage(&'static HelpEntry),
    /// More words than expected: most likely a value with spaces.
    #[error("too many arguments; usage: {}", .0.usage)]
    Quotes(&'static HelpEntry),
    /// The argument is not a consistency level.
    #[error(transparent)]
    Consistency(#[from] ConsistencyError),
    /// The argument is not a session guarantee.
    #[error(transparent)]
    Guarantee(#[from] GuaranteesError),
    /// The argument is not a time to live, or not a field with its value.
    #[error(transparent)]
    Typed(#[from] TypedArgumentError),
}

/// The help text of one command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HelpEntry {
    /// The command's name.
    pub(super) name: &'static str,
    pub(super) usage: &'static str,
    pub(super) summary: &'static str,
    /// The longer text that `help COMMAND` shows.
    pub(super) detail: &'static str,
}

/// All commands, in the order in which `help` lists them.
pub(super) const HELP_ENTRIES: &[HelpEntry] = &[
    HelpEntry {
        name: "get",
        usage: "get [--local] KEY",
        summary: "read a key",
        detail: "Prints the value or all siblings, and remembers the causal context for the next\n\
                 put, delete or resolve of the key. With --local, reads only the connected node's\n\
                 replica, without session guarantees.",
    },
    HelpEntry {
        name: "put",
        usage: "put [--blind] [--ttl TIME] KEY VALUE",
        summary: "write a value",
        detail: "Replaces the values that this console last read or wrote for the key. Concurrent\n\
                 values remain as siblings. With --blind, or if the console has not used the key\n\
                 yet, the value is added as a sibling. Quote a VALUE that contains spaces:\n\
                 'literal text' or \"text with escapes\\n\". With --ttl, the value expires.",
    },
    HelpEntry {
        name: "delete",
        usage: "delete KEY",
        summary: "delete a key",
        detail: "Deletes the values that this console last read or wrote for the key. Concurrent\n\
                 values are kept. A register is deleted regardless of its value.",
    },
    HelpEntry {
        name: "siblings",
        usage: "siblings KEY",
        summary: "read a key and number its siblings",
        detail: "Prints each concurrent value with its dot, and a number for `resolve`.",
    },
    HelpEntry {
        name: "resolve",
        usage: "resolve KEY N|VALUE",
        summary: "replace the siblings with one value",
        detail: "N selects a sibling by the number that `get` or `siblings` printed. To write a\n\
                 number as the VALUE, quote it.",
    },
    HelpEntry {
        name: "increment",
        usage: "increment [--field F] KEY [AMOUNT]",
        summary: "add to a counter",
        detail: "Prints the new value. AMOUNT defaults to 1. With --field, changes a field of a hash.\n\
                 The console's --bucket must be of kind typed.",
    },
    HelpEntry {
        name: "add-members",
        usage: "add-members KEY MEMBER...",
        summary: "add members to a set",
        detail: "Prints the number of new members. The console's --bucket must be of kind typed.",
    },
    HelpEntry {
        name: "remove-members",
        usage: "remove-members KEY MEMBER...",
        summary: "remove members from a set",
        detail: "Prints the number of removed members. The console's --bucket must be of kind typed.",
    },
    HelpEntry {
        name: "set-fields",
        usage: "set-fields KEY FIELD=VALUE...",
        summary: "set fields of a hash",
        detail: "Prints the number of new fields. The console's --bucket must be of kind typed.",
    },
    HelpEntry {
        name: "remove-fields",
        usage: "remove-fields KEY FIELD...",
        summary: "remove fields from a hash",
        detail: "Prints the number of removed fields. The console's --bucket must be of kind typed.",
    },
    HelpEntry {
        name: "expire",
        usage: "expire KEY TIME|off",
        summary: "change a key's time to live",
        detail: "TIME is a duration such as 30m. The console's --bucket must be of kind typed.",
    },
    HelpEntry {
        name: "read",
        usage: "read KEY",
        summary: "read a register",
        detail: "Shows the latest value and its version. The console's --bucket must be of kind register.",
    },
    HelpEntry { name: "write", usage: "write KEY VALUE", summary: "write a register", detail: "" },
    HelpEntry {
        name: "cas",
        usage: "cas KEY OLD|--version N|--absent NEW",
        summary: "compare-and-set a register",
        detail: "Writes NEW only if the register has the value OLD, the version N, or no value.\n\
                 Otherwise prints the current value.",
    },
    HelpEntry {
        name: "consistency",
        usage: "consistency [LEVEL]",
        summary: "show or set the consistency level",
        detail: "The level applies to all later reads and writes. It is one, quorum, all, local_one, local_quorum,\n\
                 each_quorum, or a number of replicas.",
    },
    HelpEntry {
        name: "session",
        usage: "session [off|GUARANTEE,...]",
        summary: "show the session, or start a new one",
        detail: "GUARANTEE is causal (the default), or any of read-your-writes, monotonic-reads,\n\
                 monotonic-writes and writes-follow-reads. A read waits or fails if it would\n\
                 violate a guarantee. To continue the session outside the console, save its token\n\
                 in a file and pass --session FILE. With `off`, reads may be stale.",
    },
    HelpEntry {
        name: "members",
        usage: "members",
        summary: "list the members and their states",
        detail: "A member in the state `down` or `left` still owns its partitions.",
    },
    HelpEntry {
        name: "ring",
        usage: "ring [KEY]",
        summary: "show the ring, or a key's replicas",
        detail: "Owners are listed in preference list order.",
    },
    HelpEntry {
        name: "help",
        usage: "help [COMMAND]",
        summary: "list the commands, or describe one",
        detail: "",
    },
    HelpEntry { name: "quit", usage: "quit", summary: "exit the console (Ctrl-D)", detail: "" },
];

/// Parses `line`. Returns `None` if it is empty or a comment (`# ...`).
pub(super) fn parse(line: &str) -> Result<Option<PromptCommand>, CommandParseError> {
    if line.trim_start().starts_with('#') {
        return Ok(None);
    }
    let words = words::split(line)?;
    let Some((first, rest)) = words.split_first() else { return Ok(None) };
    let name = String::from_utf8_lossy(&first.bytes);
    let name = match &*name {
        "exit" => "quit",
        "set" => "put",
        "rm" | "del" => "delete",
        "incr" => "increment",
        name => name,
    };
    let entry = find_entry(name).ok_or_else(|| CommandParseError::NoSuchCommand(name.to_owned()))?;
    let mut rest = Vec::from_iter(rest);
    let option_value = match entry.name {
        "put" => take_option(&mut rest, "--ttl"),
        "increment" => take_option(&mut rest, "--field"),
        _ => None,
    };
    let (options, arguments): (Vec<&Word>, Vec<&Word>) =
        rest.iter().partition(|word| word.bare().is_some_and(|text| text.starts_with("--")));
    let options: Vec<&str> = options.iter().filter_map(|word| word.bare()).collect();
    build_command(entry, &options, option_value, &arguments).map(Some)
}

/// Removes the option `name` and its value from `words`, and returns the value.
fn take_option<'a>(words: &mut Vec<&'a Word>, name: &str) -> Option<&'a Word> {
    let index = words.windows(2).position(|pair| pair[0].bare() == Some(name))?;
    words.drain(index..index + 2).next_back()
}

fn build_command(
    entry: &'static HelpEntry,
    options: &[&str],
    option_value: Option<&Word>,
    arguments: &[&Word],
) -> Result<PromptCommand, CommandParseError> {
    let bytes = |word: &Word| Bytes::copy_from_slice(&word.bytes);
    let write = |key, expect, value| PromptCommand::Write { key: bytes(key), expect, value: bytes(value) };
    let all = |words: &[&Word]| Vec::from_iter(words.iter().map(|word| bytes(word)));
    let expiry = |word: &Word| parse_expiry(&String::from_utf8_lossy(&word.bytes));
    let apply = |key, operation| PromptCommand::Apply { key: bytes(key), operation };
    let increment = |key, by| apply(key, TypedOp::Increment { field: option_value.map(bytes), by });
    Ok(match (entry.name, options, arguments) {
        ("get", [], [key]) => PromptCommand::Get { key: bytes(key), local: false },
        ("get", ["--local"], [key]) => PromptCommand::Get { key: bytes(key), local: true },
        ("put", [] | ["--blind"], [key, value]) => PromptCommand::Put {
            key: bytes(key),
            value: bytes(value),
            blind: !options.is_empty(),
            expiry: option_value.map(expiry).transpose()?,
        },
        ("put", [] | ["--blind"], [_, _, _, ..]) => return Err(CommandParseError::Quotes(entry)),
        ("delete", [], [key]) => PromptCommand::Delete { key: bytes(key) },
        ("siblings", [], [key]) => PromptCommand::Siblings { key: bytes(key) },
        ("resolve", [], [key, value]) => PromptCommand::Resolve {
            key: bytes(key),
            choice: match value.bare().and_then(|text| text.parse().ok()) {
                Some(number) => Resolution::Sibling(number),
                None => Resolution::Value(bytes(value)),
            },
        },
        ("resolve" | "write", [], [_, _, _, ..]) => return Err(CommandParseError::Quotes(entry)),
        ("increment", [], [key]) => increment(key, 1),
        ("increment", [], [key, amount]) => increment(
            key,
            amount.bare().and_then(|text| text.parse().ok()).ok_or(CommandParseError::Usage(entry))?,
        ),
        ("add-members", [], [key, _, ..]) => apply(key, TypedOp::AddMembers(all(&arguments[1..]))),
        ("remove-members", [], [key, _, ..]) => apply(key, TypedOp::RemoveMembers(all(&arguments[1..]))),
        ("set-fields", [], [key, _, ..]) => {
            let pairs = all(&arguments[1..]).into_iter().map(parse_field);
            apply(key, TypedOp::SetFields(pairs.collect::<Result<_, _>>()?))
        }
        ("remove-fields", [], [key, _, ..]) => apply(key, TypedOp::RemoveFields(all(&arguments[1..]))),
        ("expire", [], [key, ttl]) => apply(key, TypedOp::Expire(expiry(ttl)?, Vec::new())),
        ("read", [], [key]) => PromptCommand::Read { key: bytes(key) },
        ("write", [], [key, value]) => write(key, None, value),
        ("cas", [], [key, old, new]) => write(key, Some(Expectation::Value(bytes(old))), new),
        ("cas", ["--absent"], [key, new]) => write(key, Some(Expectation::Absent), new),
        ("cas", ["--version"], [key, version, new]) => {
            let version =
                version.bare().and_then(|text| text.parse().ok()).ok_or(CommandParseError::Usage(entry))?;
            write(key, Some(Expectation::Version(version)), new)
        }
        ("consistency", [], []) => PromptCommand::Consistency(None),
        ("consistency", [], [level]) => {
            PromptCommand::Consistency(Some(String::from_utf8_lossy(&level.bytes).parse()?))
        }
        ("session", [], []) => PromptCommand::ShowSession,
        ("session", [], [word]) if word.bare() == Some("off") => PromptCommand::NewSession(None),
        ("session", [], [word]) => {
            PromptCommand::NewSession(Some(String::from_utf8_lossy(&word.bytes).parse()?))
        }
        ("members", [], []) => PromptCommand::Members,
        ("ring", [], []) => PromptCommand::Ring { key: None },
        ("ring", [], [key]) => PromptCommand::Ring { key: Some(bytes(key)) },
        ("help", [], []) => PromptCommand::Help(None),
        ("help", [], [topic]) => {
            let topic = String::from_utf8_lossy(&topic.bytes);
            PromptCommand::Help(Some(
                find_entry(&topic).ok_or_else(|| CommandParseError::NoSuchCommand(topic.into_owned()))?,
            ))
        }
        ("quit", [], []) => PromptCommand::Quit,
        _ => return Err(CommandParseError::Usage(entry)),
    })
}

fn find_entry(name: &str) -> Option<&'static HelpEntry> {
    HELP_ENTRIES.iter().find(|entry| entry.name == name)
}

/// Returns the output of `help`.
pub(super) fn help() -> String {
    let rows: Vec<_> = HELP_ENTRIES.iter().map(|entry| (entry.usage, entry.summary.to_owned())).collect();
    fields(&rows)
}

/// Returns the output of `help COMMAND`.
pub(super) fn help_about(entry: &HelpEntry) -> String {
    let HelpEntry { usage, summary, detail, .. } = entry;
    if detail.is_empty() {
        format!("{usage}: {summary}\n")
    } else {
        format!("{usage}: {summary}\n{detail}\n")
    }
}

/// Completes the last word before the cursor. Returns the word's byte offset and the candidates.
pub(super) fn completions(before_cursor: &str) -> (usize, Vec<&'static str>) {
    let start = before_cursor
        .rfind(char::is_whitespace)
        .map_or(0, |at| at + before_cursor[at..].chars().next().map_or(0, char::len_utf8));
    let (front, prefix) = before_cursor.split_at(start);
    let names = || HELP_ENTRIES.iter().map(|entry| entry.name).collect();
    let all: Vec<&'static str> = match front.trim() {
        "" | "help" => names(),
        "consistency" => vec!["one", "quorum", "all", "local_one", "local_quorum", "each_quorum"],
        "get" => vec!["--local"],
        "put" => vec!["--blind", "--ttl"],
        "increment" => vec!["--field"],
        _ => Vec::new(),
    };
    let is_match =
        |word: &&'static str| word.starts_with(prefix) && (!word.starts_with("--") || !prefix.is_empty());
    (start, all.into_iter().filter(is_match).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> Bytes {
        Bytes::from_static(b"cart")
    }

    fn parsed(line: &str) -> PromptCommand {
        parse(line).unwrap().unwrap()
    }

    fn error(line: &str) -> String {
        parse(line).unwrap_err().to_string()
    }

    #[test]
    fn commands_are_parsed() {
        assert_eq!(parsed("get cart"), PromptCommand::Get { key: key(), local: false });
        assert_eq!(parsed("get cart --local"), PromptCommand::Get { key: key(), local: true });
        let put = |value: &'static str, blind| PromptCommand::Put {
            key: key(),
            value: value.into(),
            blind,
            expiry: None,
        };
        assert_eq!(parsed("put cart '2 x tea'"), put("2 x tea", false));
        assert_eq!(parsed("put --blind cart tea"), put("tea", true));
        assert_eq!(parsed("put cart -1"), put("-1", false));
        assert_eq!(parsed("put cart '--blind'"), put("--blind", false));
        assert_eq!(parsed("delete cart"), PromptCommand::Delete { key: key() });
        assert_eq!(parsed("siblings cart"), PromptCommand::Siblings { key: key() });
        assert_eq!(parsed("consistency"), PromptCommand::Consistency(None));
        assert_eq!(parsed("consistency ALL"), PromptCommand::Consistency(Some(Consistency::All)));
        assert_eq!(parsed("members"), PromptCommand::Members);
        assert_eq!(parsed("ring"), PromptCommand::Ring { key: None });
        assert_eq!(parsed("ring cart"), PromptCommand::Ring { key: Some(key()) });
        assert_eq!(parsed("help"), PromptCommand::Help(None));
        assert_eq!(parsed("quit"), PromptCommand::Quit);
        assert_eq!(parsed("exit"), PromptCommand::Quit);
    }

    #[test]
    fn a_bare_number_chooses_a_sibling_and_a_quoted_one_is_a_value() {
        let resolve = |choice| PromptCommand::Resolve { key: key(), choice };
        assert_eq!(parsed("resolve cart 2"), resolve(Resolution::Sibling(2)));
        assert_eq!(parsed("resolve cart '2'"), resolve(Resolution::Value("2".into())));
        assert_eq!(parsed("resolve cart tea"), resolve(Resolution::Value("tea".into())));
    }

    #[test]
    fn empty_lines_and_comments_do_nothing() {
        for line in ["", "  ", "# get cart", "  #"] {
            assert_eq!(parse(line), Ok(None), "{line}");
        }
    }

    #[test]
    fn parse_errors_show_usage() {
        assert_eq!(error("got cart"), "unknown command `got`");
        assert_eq!(error("get"), "usage: get [--local] KEY");
        assert_eq!(error("get --blind cart"), "usage: get [--local] KEY");
        assert_eq!(
            error("put cart 2 x tea"),
            "too many arguments; usage: put [--blind] [--ttl TIME] KEY VALUE"
        );
        assert!(error("consistency most").contains("invalid consistency level `most`"));
        assert_eq!(error("help me"), "unknown command `me`");
    }

    #[test]
    fn help_names_every_command_once() {
        let help = help();
        assert_eq!(help.lines().count(), HELP_ENTRIES.len());
        for entry in HELP_ENTRIES {
            assert_eq!(parse(&format!("help {}", entry.name)), Ok(Some(PromptCommand::Help(Some(entry)))));
            assert!(help_about(entry).starts_with(entry.usage));
        }
        assert_eq!(help.lines().next(), Some("get [--local] KEY                     read a key"));
    }

    #[test]
    fn completion_depends_on_position() {
        assert_eq!(completions(""), (0, HELP_ENTRIES.iter().map(|entry| entry.name).collect()));
        assert_eq!(completions("re"), (0, vec!["resolve", "remove-members", "remove-fields", "read"]));
        assert_eq!(completions("consistency q"), (12, vec!["quorum"]));
        assert_eq!(completions("help m"), (5, vec!["members"]));
        assert_eq!(completions("put -"), (4, vec!["--blind", "--ttl"]));
        assert_eq!(completions("put "), (4, vec![]));
        assert_eq!(completions("get\u{3000}x"), (6, vec![]));
    }
}
