//! A cursor over a command's arguments, and the kinds of argument that several commands share.

use std::time::Duration;
use std::vec;

use bytes::Bytes;
use chinwag_client::typed::{Expiry, TypedError};
use rand::SeedableRng;
use rand::seq::IndexedRandom;
use rand_xoshiro::Xoshiro256PlusPlus;

use super::CommandSpec;
use crate::resp::error::{CommandError, CommandResult, excerpt};
use crate::resp::glob::Glob;
use chinwag_protocol::typed::parse_integer;

/// The number of keys that `SCAN` examines by default. Redis examines 10, but here each call queries all nodes.
const SCAN_COUNT_DEFAULT: usize = 100;
/// The maximum size of a random sample with repetitions, which the size of the key does not bound.
const REPEATED_SAMPLE_MAX: i64 = 100_000;
/// The longest time to live. Adding the current time to it cannot overflow.
const TTL_MS_MAX: i64 = i64::MAX / 2;

#[derive(Debug)]
pub(in crate::resp) struct Arguments {
    command: &'static str,
    words: vec::IntoIter<Bytes>,
    /// The seed for the command's random choices.
    seed: u64,
    /// The memory that parsed arguments occupy in addition to their words, in bytes.
    pub(in crate::resp) allocated: usize,
}

/// The unit and the origin of an expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeFormat {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

/// The arguments of `SCAN`, `SSCAN` and `HSCAN`.
#[derive(Debug)]
pub(in crate::resp) struct ScanOptions {
    pub(in crate::resp) cursor: u64,
    pub(in crate::resp) pattern: Glob,
    pub(in crate::resp) count: usize,
    pub(in crate::resp) type_name: Option<Bytes>,
    pub(super) omits_values: bool,
}

/// The random choice of `SRANDMEMBER` and `HRANDFIELD`.
#[derive(Debug, Clone, Copy)]
pub(super) struct RandomSample {
    /// The number of elements, if the command gives one. A negative number allows repetitions.
    pub(super) count: Option<i64>,
    seed: u64,
}

impl Arguments {
    /// Finds the command that the first word names, and checks the number of its arguments.
    pub(in crate::resp) fn look_up(
        words: Vec<Bytes>,
        seed: u64,
    ) -> CommandResult<(&'static CommandSpec, Self)> {
        let spec = CommandSpec::find(&words)?;
        let mut words = words.into_iter();
        words.next();
        if !spec.arity.contains(&words.len()) {
            return Err(CommandError::arity(spec.name));
        }
        Ok((spec, Self { command: spec.name, words, seed, allocated: 0 }))
    }

    pub(super) fn optional(&mut self) -> Option<Bytes> {
        self.words.next()
    }

    pub(super) fn word(&mut self) -> CommandResult<Bytes> {
        self.optional().ok_or_else(CommandError::syntax)
    }

    /// Returns the next argument in upper case, shortened and escaped so that an error can quote it.
    pub(super) fn keyword(&mut self) -> Option<String> {
        self.optional().map(|word| excerpt(&word).to_string().to_ascii_uppercase())
    }

    pub(super) fn integer(&mut self) -> CommandResult<i64> {
        integer(&self.word()?)
    }

    pub(super) fn rest(&mut self) -> Vec<Bytes> {
        self.words.by_ref().collect()
    }

    pub(super) fn pairs(&mut self) -> CommandResult<Vec<(Bytes, Bytes)>> {
        if !self.words.len().is_multiple_of(2) {
            return Err(CommandError::arity(self.command));
        }
        Ok(std::iter::from_fn(|| self.optional().zip(self.optional())).collect())
    }

    /// Returns a syntax error if any argument remains.
    pub(super) fn finish(&mut self) -> CommandResult<()> {
        self.optional().map_or(Ok(()), |_| Err(CommandError::syntax()))
    }

    pub(super) fn unknown_subcommand(&self, name: &str, supported: &str) -> CommandError {
        let command = self.command.to_ascii_uppercase();
        CommandError::invalid(format!("unknown subcommand '{name}': {command} supports only {supported}"))
    }

    /// Parses an expiry time, which must be at least `minimum`.
    pub(super) fn expiry(&self, time: &[u8], format: TimeFormat, minimum: i64) -> CommandResult<Expiry> {
        let time = integer(time)?;
        let time_ms = time
            .checked_mul(format.unit_ms().into())
            .filter(|&time_ms| time >= minimum && (format.is_absolute() || time_ms <= TTL_MS_MAX))
            .ok_or_else(|| {
                CommandError::invalid(format!("invalid expire time in '{}' command", self.command))
            })?;
        let time_ms = time_ms.try_into().unwrap_or(0);
        Ok(if format.is_absolute() {
            Expiry::AtMs(time_ms)
        } else {
            Expiry::After(Duration::from_millis(time_ms))
        })
    }

    pub(super) fn pattern(&mut self) -> CommandResult<Glob> {
        self.allocated += Glob::TABLE_BYTES;
        Glob::new(&self.word()?)
    }

    pub(super) fn scan_options(&mut self) -> CommandResult<ScanOptions> {
        let cursor = str::from_utf8(&self.word()?).ok().and_then(|text| text.parse().ok());
        // A scan of a set or a hash returns all elements at once, and never issues another cursor.
        let cursor = cursor.filter(|&cursor| cursor == 0 || self.command == "scan");
        let cursor = cursor.ok_or_else(|| CommandError::invalid("invalid cursor"))?;
        let mut pattern = Bytes::from("*");
        let mut count = SCAN_COUNT_DEFAULT;
        let mut type_name = None;
        let mut omits_values = false;
        while let Some(option) = self.keyword() {
            match (&*option, self.command) {
                ("MATCH", _) => pattern = self.word()?,
                ("COUNT", _) => {
                    count = self
                        .integer()?
                        .try_into()
                        .ok()
                        .filter(|&count| count > 0)
                        .ok_or_else(CommandError::syntax)?;
                }
                ("TYPE", "scan") => type_name = Some(self.word()?),
                ("NOVALUES", "hscan") => omits_values = true,
                _ => return Err(CommandError::syntax()),
            }
        }
        self.allocated += Glob::TABLE_BYTES;
        Ok(ScanOptions { cursor, pattern: Glob::new(&pattern)?, count, type_name, omits_values })
    }

    pub(super) fn random_sample(&mut self) -> CommandResult<RandomSample> {
        let count = self.optional().as_deref().map(integer).transpose()?;
        if count.is_some_and(|count| count < -REPEATED_SAMPLE_MAX) {
            let message = format!("value is out of range: the count must be at least -{REPEATED_SAMPLE_MAX}");
            return Err(CommandError::refused(message));
        }
        Ok(RandomSample { count, seed: self.seed })
    }
}

fn integer(word: &[u8]) -> CommandResult<i64> {
    Ok(parse_integer(word).ok_or(TypedError::NotAnInteger)?)
}

impl TimeFormat {
    /// Returns the format that an option of `SET` or `GETEX` selects.
    pub(super) fn of_option(option: &str) -> CommandResult<Self> {
        match option {
            "EX" => Ok(Self::Seconds),
            "PX" => Ok(Self::Millis),
            "EXAT" => Ok(Self::UnixSeconds),
            "PXAT" => Ok(Self::UnixMillis),
            _ => Err(CommandError::syntax()),
        }
    }

    pub(super) fn unit_ms(self) -> u32 {
        if matches!(self, Self::Seconds | Self::UnixSeconds) { 1000 } else { 1 }
    }

    pub(super) fn is_absolute(self) -> bool {
        matches!(self, Self::UnixSeconds | Self::UnixMillis)
    }
}

impl RandomSample {
    pub(super) fn choose<T: Clone>(self, elements: impl IntoIterator<Item = T>) -> Vec<T> {
        let elements = Vec::from_iter(elements);
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(self.seed);
        match self.count.unwrap_or(1) {
            count @ ..0 => (count..0).map_while(|_| elements.choose(&mut rng)).cloned().collect(),
            count => elements.sample(&mut rng, count.try_into().unwrap_or(usize::MAX)).cloned().collect(),
        }
    }
}
