//! The TOML formats of single settings: bounded numbers, and values that are parsed from text.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use chinwag_node::ReadPolicy;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use toml::Value;

use crate::workload::ValueSize;

/// The largest value size, 1 MiB, that nodes accept together with the rest of the request.
const VALUE_BYTES_MAX: u32 = 1 << 20;
/// The maximum of a [`TimeOrOff`]: 10 years.
const TIME_MAX: Duration = Duration::from_hours(10 * 366 * 24);

/// The text is not a valid value of its setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}, but found `{text}`")]
pub struct ParseSettingError {
    text: String,
    expected: String,
}

impl ParseSettingError {
    pub(super) fn new(text: impl Display, expected: impl Into<String>) -> Self {
        Self { text: text.to_string(), expected: expected.into() }
    }
}

/// A positive time, or `None` for `off`. It is displayed without spaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeOrOff(pub Option<Duration>);

impl FromStr for TimeOrOff {
    type Err = ParseSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match humantime::parse_duration(text) {
            Ok(time) if time > TIME_MAX => Err(ParseSettingError::new(text, "`off`, or at most 10years")),
            Ok(time) if !time.is_zero() => Ok(Self(Some(time))),
            _ if text == "off" => Ok(Self(None)),
            _ => Err(ParseSettingError::new(text, "`off`, or a positive time such as 5s")),
        }
    }
}

impl Display for TimeOrOff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(time) => f.write_str(&humantime::format_duration(time).to_string().replace(' ', "")),
            None => f.write_str("off"),
        }
    }
}

impl FromStr for ValueSize {
    type Err = ParseSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |text: &str| text.parse().ok().filter(|bytes| (1..=VALUE_BYTES_MAX).contains(bytes));
        let size = match text.split_once("..") {
            None => number(text).map(Self::Fixed),
            Some((min, max)) => number(min)
                .zip(number(max.trim_start_matches('=')))
                .and_then(|(min, max)| (min <= max).then_some(Self::Uniform(min, max))),
        };
        size.ok_or_else(|| {
            ParseSettingError::new(text, format!("1 to {VALUE_BYTES_MAX} bytes, or a range such as 10..1000"))
        })
    }
}

impl Display for ValueSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // A value is never shorter than its name.
            Self::Name => f.write_str("1"),
            Self::Fixed(bytes) => write!(f, "{bytes}"),
            Self::Uniform(min, max) => write!(f, "{min}..{max}"),
        }
    }
}

/// Formats a value for people: as TOML, but with strings unquoted and lists separated by commas only.
pub(super) fn label(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if !items.iter().any(Value::is_array) => {
            items.iter().map(label).collect::<Vec<_>>().join(",")
        }
        Value::Float(number) => number.to_string(),
        other => other.to_string().replace('"', ""),
    }
}

/// Deserializes a string or a number with [`FromStr`].
pub(super) fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    deserializer: D,
) -> Result<T, D::Error> {
    label(&Value::deserialize(deserializer)?).parse().map_err(Error::custom)
}

pub(super) fn some_parsed<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    parsed(deserializer).map(Some)
}

/// Deserializes a list, a single item, or items that are separated by commas, with [`FromStr`].
pub(super) fn parsed_list<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let text = label(&Value::deserialize(deserializer)?);
    text.split(',').map(|item| item.trim().parse().map_err(Error::custom)).collect()
}

pub(super) fn displayed<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

pub(super) fn some_displayed<S: Serializer>(
    value: &Option<impl Display>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => serializer.collect_str(value),
        None => serializer.serialize_none(),
    }
}

/// Deserializes `on` as true, and `off` as false.
pub(super) fn deserialize_switch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    match label(&Value::deserialize(deserializer)?).as_str() {
        "on" => Ok(true),
        "off" => Ok(false),
        text => Err(Error::custom(ParseSettingError::new(text, "`on` or `off`"))),
    }
}

pub(super) fn serialize_switch<S: Serializer>(is_on: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(if *is_on { "on" } else { "off" })
}

/// The schema of a value that [`parsed`] accepts.
pub(super) fn parsed_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["string", "integer"] })
}

/// The schema of a value that [`parsed_list`] accepts.
pub(super) fn parsed_list_schema(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["array", "string", "integer"], "items": parsed_schema(generator), "minItems": 1 })
}

/// Deserializes the delay of a speculative retry.
pub(super) fn speculative_retry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    time_up_to(deserializer, ReadPolicy::SPECULATIVE_RETRY_MAX)
}

/// Deserializes a time from 1 ms to `max`.
pub(super) fn time_up_to<'de, D: Deserializer<'de>>(
    deserializer: D,
    max: Duration,
) -> Result<Duration, D::Error> {
    let text = label(&Value::deserialize(deserializer)?);
    let time = humantime::parse_duration(&text).ok();
    time.filter(|time| (Duration::from_millis(1)..=max).contains(time))
        .ok_or_else(|| Error::custom(ParseSettingError::new(text, format!("a time from 1ms to {max:?}"))))
}

/// Deserializes an integer from `MIN` to `MAX`.
pub(super) fn integer<'de, D: Deserializer<'de>, T: TryFrom<i64>, const MIN: i64, const MAX: i64>(
    deserializer: D,
) -> Result<T, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let number = value.as_integer().filter(|number| (MIN..=MAX).contains(number));
    number.and_then(|number| number.try_into().ok()).ok_or_else(|| {
        Error::custom(ParseSettingError::new(value, format!("an integer from {MIN} to {MAX}")))
    })
}

pub(super) fn some_integer<'de, D: Deserializer<'de>, T: TryFrom<i64>, const MIN: i64, const MAX: i64>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    integer::<D, T, MIN, MAX>(deserializer).map(Some)
}

/// Deserializes a number from `min` to `max`.
pub(super) fn number_in<'de, D: Deserializer<'de>>(
    deserializer: D,
    min: f64,
    max: f64,
) -> Result<f64, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let number = value.as_float().or_else(|| value.as_integer().map(|integer| integer as f64));
    number
        .filter(|number| (min..=max).contains(number))
        .ok_or_else(|| Error::custom(ParseSettingError::new(value, format!("a number from {min} to {max}"))))
}

pub(super) fn some_fraction<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    number_in(deserializer, 0.0, 1.0).map(Some)
}
