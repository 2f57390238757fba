//! The parser of the conditions of `expect` and `goal`.

use chinwag_client::wire::MemberState;

use super::arguments::{Arguments, Parsed, from_str, invalid};
use super::command::{Assertion, ExpectedResult};
use super::{Parser, SyntaxError, table};
use crate::failure::FailureCode;
use crate::history::{HistoryCondition, HistoryProperty, RequestFilter};
use crate::text::join;

pub(super) const MEMBER_STATES: [MemberState; 4] =
    [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left];

impl Parser {
    pub(super) fn assertion(&self, arguments: &mut Arguments) -> Parsed<Assertion> {
        let is_about_history = |word: &String| word == "not" || HistoryProperty::find(word).is_some();
        if arguments.words.front().is_some_and(is_about_history) {
            return self.history_condition(arguments).map(Assertion::History);
        }
        let name = arguments.required("a condition")?;
        // The first value may look like an option.
        let first_value = ["value", "siblings", "one-of"]
            .contains(&name.as_str())
            .then(|| arguments.required("a value"))
            .transpose()?;
        let filter = self.request_filter(arguments)?;
        let expected = match name.as_str() {
            "value" | "missing" => ExpectedResult::Values(Vec::from_iter(first_value)),
            "siblings" => ExpectedResult::Values(arguments.values_with(first_value)),
            "one-of" => ExpectedResult::OneOf(arguments.values_with(first_value)),
            "ok" => ExpectedResult::Ok,
            "error" => {
                let code =
                    |word: String| choice("error code", &word, FailureCode::ALL, |it| it.name().to_owned());
                ExpectedResult::Error(arguments.optional().map(code).transpose()?)
            }
            _ => {
                let assertion = self.state_assertion(&name, arguments)?;
                return if filter.is_empty() {
                    Ok(assertion)
                } else {
                    Err(SyntaxError::new(format!("`{name}` accepts neither `client=` nor `key=`")))
                };
            }
        };
        Ok(Assertion::Result(filter, expected))
    }

    fn state_assertion(&self, name: &str, arguments: &mut Arguments) -> Parsed<Assertion> {
        Ok(match name {
            "same" => Assertion::Same(arguments.words.pop_front()),
            "different" => Assertion::Different(arguments.words.pop_front()),
            "stored" => Assertion::Stored {
                node: self.node(arguments)?,
                key: arguments.required("a key")?,
                values: arguments.values_with(None),
            },
            "hints" => Assertion::Hints { node: self.node(arguments)?, count: arguments.count()? },
            "tombstones" => Assertion::Tombstones { node: self.node(arguments)?, count: arguments.count()? },
            "member" => Assertion::Member {
                node: self.node(arguments)?,
                peer: self.node(arguments)?,
                state: choice("state", &arguments.required("a state")?, MEMBER_STATES, ToString::to_string)?,
            },
            "output" => Assertion::Output(arguments.required("a text")?),
            word => {
                let hint = format!("the conditions are {}", join(table::condition_names(), ", "));
                return Err(SyntaxError::unknown("condition", word, table::condition_names()).or_hint(hint));
            }
        })
    }

    fn history_condition(&self, arguments: &mut Arguments) -> Parsed<HistoryCondition> {
        let is_negated = arguments.keyword("not");
        let word = arguments.required("a property of the history")?;
        let property = choice("property", &word, HistoryProperty::ALL, |it| it.name().to_owned())?;
        let filter = self.request_filter(arguments)?;
        if filter.client.is_some() && property.spans_clients() {
            return Err(SyntaxError::new(format!("`{word}` applies to all clients together"))
                .or_hint("leave out `client=`"));
        }
        Ok(HistoryCondition { property, is_negated, filter })
    }

    fn request_filter(&self, arguments: &mut Arguments) -> Parsed<RequestFilter> {
        let client: Option<String> = arguments.option("client", from_str)?;
        if let Some(unknown) = client.as_ref().filter(|client| !self.clients.contains(*client)) {
            return Err(SyntaxError::unknown("client", unknown, self.clients.iter().map(String::as_str)));
        }
        Ok(RequestFilter { client, key: arguments.option("key", from_str)? })
    }
}

fn choice<T, const N: usize>(what: &str, word: &str, all: [T; N], name: fn(&T) -> String) -> Parsed<T> {
    let hint = format!("choose one of {}", join(all.iter().map(name), ", "));
    all.into_iter().find(|candidate| name(candidate) == word).ok_or_else(|| invalid(what, word, &hint))
}
