//! Tab completion, derived from the usage lines of the command table.

use super::conditions::MEMBER_STATES;
use super::permissions::allowable_commands;
use super::table::{self, CONDITIONS, CommandHelp};
use super::{Parser, help};
use crate::challenge::CHALLENGES;
use crate::failure::FailureCode;
use crate::history::HistoryProperty;
use crate::lesson::LESSONS;
use crate::text::quote;

impl Parser {
    /// Returns the byte offset of the last word of `line`, and the sorted words that could replace it.
    pub(crate) fn complete(&self, line: &str) -> (usize, Vec<String>) {
        let before = line.trim_end_matches(|c: char| !c.is_whitespace());
        let partial = &line[before.len()..];
        let words = shlex::split(before).unwrap_or_default();
        let names = |follows_client| {
            owned(
                self.dialect.commands().filter(|it| it.follows_client() == follows_client).map(|it| it.name),
            )
        };
        let has_client = words.first().is_some_and(|first| self.clients.contains(first));
        let mut candidates = match words.get(usize::from(has_client)) {
            None if has_client => names(true),
            None => [names(false), owned(&self.clients)].concat(),
            Some(name) => {
                table::find(name).map(|command| self.arguments(command, &words, partial)).unwrap_or_default()
            }
        };
        candidates.retain(|candidate| candidate.starts_with(partial));
        candidates.sort();
        (before.len(), candidates)
    }

    /// Returns the candidates for the word that follows `words`.
    fn arguments(&self, command: &CommandHelp, words: &[String], partial: &str) -> Vec<String> {
        if let Some((name, _)) = partial.split_once('=') {
            let values = command.option(name).into_iter().flat_map(|option| option.values.split('|'));
            return values
                .filter(|value| value.starts_with(char::is_lowercase))
                .map(|value| format!("{name}={value}"))
                .collect();
        }
        let usage = match words {
            [first, condition, ..] if first == "expect" || first == "goal" => {
                let index = table::condition_names().position(|name| name == condition);
                format!("expect {}", index.map_or("", |index| CONDITIONS[index].0))
            }
            _ => command.usage.replace("LINK", "NODE NODE").replace(" -> ", " ").replace(" | NODE...", ""),
        };
        let position = words.iter().filter(|word| *word != "->").count();
        let next = usage.split(' ').nth(position);
        let repeated = usage.split(' ').next_back().filter(|last| last.contains("..."));
        let mut candidates = match next.or(repeated).unwrap_or_default().trim_matches(['[', ']', '.']) {
            "NODE" => owned(&self.nodes),
            "KEY" => self.keys.iter().map(|key| quote(key)).collect(),
            "CONDITION" => owned(table::condition_names()),
            "CODE" => owned(FailureCode::ALL.map(FailureCode::name)),
            "STATE" => owned(MEMBER_STATES),
            "TOPIC" => owned(help::topics()),
            "LESSON" => owned(LESSONS.iter().map(|it| it.name)),
            "CHALLENGE" => owned(CHALLENGES.iter().map(|it| it.name)),
            "PROPERTY" => owned(HistoryProperty::ALL.map(HistoryProperty::name)),
            "COMMAND" => owned(allowable_commands()),
            "at" => owned(["at"]),
            _ => Vec::new(),
        };
        if next.is_none_or(|placeholder| placeholder.starts_with('[')) {
            candidates.extend(command.options().map(|option| format!("{}=", option.name)));
        }
        candidates
    }
}

fn owned(words: impl IntoIterator<Item: ToString>) -> Vec<String> {
    words.into_iter().map(|word| word.to_string()).collect()
}
