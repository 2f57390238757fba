//! The words that follow a command's name, and the parsers of their values.

use std::collections::VecDeque;
use std::str::FromStr;
use std::time::Duration;

use chinwag_fuzz_net::{ClockOffset, Slowdown};

use super::SyntaxError;
use super::permissions::Permissions;
use super::table::CommandHelp;
use crate::text::join;

/// The longest duration that a command accepts, so that a typing error cannot keep the lab busy for hours.
const DURATION_MAX: Duration = Duration::from_hours(1);
const LIFETIME_MAX: Duration = Duration::from_hours(10 * 366 * 24);

pub(super) type Parsed<T> = Result<T, SyntaxError>;

/// The unparsed words of a command. Positional arguments are taken first, so a key or a value may contain `=`.
pub(super) struct Arguments {
    pub(super) words: VecDeque<String>,
    pub(super) command: &'static CommandHelp,
    /// The restrictions of the current challenge.
    pub(super) permissions: Option<Permissions>,
}

impl Arguments {
    /// Takes the next word. `what` names the word if it is missing.
    pub(super) fn required(&mut self, what: &str) -> Parsed<String> {
        self.words.pop_front().ok_or_else(|| self.missing(what))
    }

    pub(super) fn missing(&self, what: &str) -> SyntaxError {
        SyntaxError::new(format!("`{}` needs {what}", self.command.name))
    }

    /// Takes the next word, unless it is an option or `&`.
    pub(super) fn optional(&mut self) -> Option<String> {
        self.words.pop_front_if(|word| !word.contains('=') && word != "&")
    }

    /// Takes all words up to the first option.
    pub(super) fn list(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.optional()).collect()
    }

    /// Takes all remaining words, and sorts them together with `first`.
    pub(super) fn values_with(&mut self, first: Option<String>) -> Vec<String> {
        let mut values = Vec::from_iter(self.words.drain(..).chain(first));
        values.sort();
        values
    }

    /// Makes each occurrence of `symbol` a word of its own, so that the spaces around it are optional.
    pub(super) fn separate(&mut self, symbol: &str) {
        let spaced = join(&self.words, " ").replace(symbol, &format!(" {symbol} "));
        self.words = spaced.split_whitespace().map(str::to_owned).collect();
    }

    /// Takes the next word if it equals `keyword`.
    pub(super) fn keyword(&mut self, keyword: &str) -> bool {
        self.words.pop_front_if(|word| word == keyword).is_some()
    }

    /// Takes and parses the option `name=VALUE`. `parse` returns `None` for an invalid value.
    pub(super) fn option<T>(&mut self, name: &str, parse: impl Fn(&str) -> Option<T>) -> Parsed<Option<T>> {
        let help = self.command.option(name).expect("the table documents every option");
        let prefix = format!("{name}=");
        let index = self.words.iter().position(|word| word.starts_with(&prefix));
        let Some(word) = index.and_then(|index| self.words.remove(index)) else { return Ok(None) };
        self.permissions.iter().try_for_each(|permissions| permissions.check_option(self.command, name))?;
        let invalid = || {
            SyntaxError::new(format!("invalid option `{word}`")).or_hint(format!(
                "{}: {}",
                help.usage(),
                help.meaning
            ))
        };
        parse(&word[prefix.len()..]).map(Some).ok_or_else(invalid)
    }

    pub(super) fn duration(&mut self) -> Parsed<Duration> {
        let word = self.required("a duration")?;
        duration(&word).ok_or_else(|| {
            invalid("duration", &word, "write a number and a unit, such as 50ms, 2s or 1m; the maximum is 1h")
        })
    }

    pub(super) fn count<T: FromStr>(&mut self) -> Parsed<T> {
        let word = self.required("a count")?;
        from_str(&word).ok_or_else(|| invalid("count", &word, "write a whole number, such as 3"))
    }

    pub(super) fn percentage(&mut self) -> Parsed<f64> {
        let word = self.required("a percentage")?;
        let percent = word.strip_suffix('%').and_then(from_str).filter(|it| (0.0..=100.0).contains(it));
        percent.ok_or_else(|| invalid("percentage", &word, "write 0% to 100%, with the percent sign"))
    }

    pub(super) fn slowdown(&mut self) -> Parsed<Slowdown> {
        let word = self.required("a factor")?;
        from_str(&word).and_then(Slowdown::new).ok_or_else(|| {
            invalid("factor", &word, &format!("write a whole number from 1 to {}", Slowdown::MAX))
        })
    }

    pub(super) fn clock_offset(&mut self) -> Parsed<ClockOffset> {
        let word = self.required("an offset")?;
        let sign = if word.starts_with('-') { -1 } else { 1 };
        let amount = duration(word.strip_prefix(['+', '-']).unwrap_or(&word));
        let nanos = amount.and_then(|amount| i64::try_from(amount.as_nanos()).ok());
        nanos.map(|nanos| ClockOffset::from_nanos(sign * nanos)).ok_or_else(|| {
            invalid("offset", &word, "write a duration from -1h to +1h, such as +5s or -200ms")
        })
    }

    /// Fails if any word is left.
    pub(super) fn finish(&self) -> Parsed<()> {
        let Some(word) = self.words.front() else { return Ok(()) };
        Err(match word.split_once('=') {
            Some((name, _)) if self.command.option(name).is_some() => {
                SyntaxError::new(format!("the option `{name}` is given twice"))
            }
            Some((name, _)) => SyntaxError::unknown("option", name, self.command.options().map(|it| it.name)),
            None => SyntaxError::new(format!("unexpected word `{word}`")),
        })
    }
}

pub(super) fn invalid(what: &str, word: &str, hint: &str) -> SyntaxError {
    SyntaxError::new(format!("invalid {what} `{word}`")).or_hint(hint)
}

pub(super) fn from_str<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

pub(super) fn duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok().filter(|duration| *duration <= DURATION_MAX)
}

/// Parses the time for which a bucket keeps something. No command waits for that long.
pub(super) fn lifetime(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok().filter(|lifetime| *lifetime <= LIFETIME_MAX)
}

/// Returns a parser of an option that has two values.
pub(super) fn either(if_true: &str, if_false: &str) -> impl Fn(&str) -> Option<bool> {
    move |text| (text == if_true || text == if_false).then_some(text == if_true)
}

/// Returns a parser that gives `None` for the word `none`, and applies `parse` to any other word.
pub(super) fn unless<T>(none: &str, parse: impl Fn(&str) -> Option<T>) -> impl Fn(&str) -> Option<Option<T>> {
    move |text| if text == none { Some(None) } else { parse(text).map(Some) }
}
