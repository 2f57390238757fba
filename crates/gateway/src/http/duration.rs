//! Durations in queries and bodies. They have the same syntax as on the command line.

use std::str::FromStr;
use std::time::Duration;

use chinwag_client::MaxStaleness;
use chinwag_client::typed::Expiry;
use serde::Deserialize;

/// The forms of a positive duration that the OpenAPI document promises.
macro_rules! duration_pattern {
    () => {
        "([1-9][0-9]{0,12}(ms|s|m|h|d)){1,5}"
    };
}
pub(crate) use duration_pattern;

/// Longer timeouts and waits are reduced to this value.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a watch waits, such as `30s`. The duration may be zero.
pub(crate) struct WaitParameter(pub(crate) Duration);

impl FromStr for WaitParameter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(parse(text)?.min(WAIT_MAX)))
    }
}

/// A request's timeout, such as `2s`.
pub(crate) struct TimeoutParameter(pub(crate) Duration);

impl FromStr for TimeoutParameter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(parse_positive(text)?.min(WAIT_MAX)))
    }
}

/// A time to live, such as `30m`, or `off`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct TtlParameter(pub(crate) Expiry);

impl FromStr for TtlParameter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(parse_or_off(text)?.map_or(Expiry::Never, Expiry::After)))
    }
}

impl TryFrom<String> for TtlParameter {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// A maximum staleness, such as `500ms`, or `off`.
pub(crate) struct MaxStalenessParameter(pub(crate) MaxStaleness);

impl FromStr for MaxStalenessParameter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(parse_or_off(text)?.map_or(MaxStaleness::Off, MaxStaleness::Bound)))
    }
}

/// In a query, `+` stands for a space.
fn parse(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(&text.replace('+', " "))
        .map_err(|error| format!("{error}; expected a duration such as 500ms, 2s or 1h30m"))
}

fn parse_positive(text: &str) -> Result<Duration, String> {
    match parse(text)? {
        duration if duration.as_millis() == 0 => Err("the duration must be at least 1ms".to_owned()),
        duration => Ok(duration),
    }
}

fn parse_or_off(text: &str) -> Result<Option<Duration>, String> {
    (text != "off").then(|| parse_positive(text).map_err(|error| format!("{error}, or `off`"))).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parameters_take_the_durations_of_the_command_line() {
        for (text, millis) in [
            ("1m", 60_000),
            ("1h30m", 5_400_000),
            ("1h+30m", 5_400_000),
            ("1.5s", 1500),
            ("+007s", 7000),
            ("99999ms", 99_999),
            ("9999999999999d", 9_999_999_999_999 * 86_400_000),
        ] {
            let TtlParameter(Expiry::After(ttl)) = text.parse().unwrap() else { panic!("{text}") };
            assert_eq!(ttl.as_millis(), millis, "{text}");
            assert_eq!(text.parse::<MaxStalenessParameter>().unwrap().0, MaxStaleness::Bound(ttl));
            assert_eq!(text.parse::<TimeoutParameter>().unwrap().0, ttl.min(WAIT_MAX));
            assert_eq!(text.parse::<WaitParameter>().unwrap().0, ttl.min(WAIT_MAX));
        }
        for text in ["0", "0s", "0ms", "5us"] {
            assert_eq!(text.parse::<WaitParameter>().unwrap().0.as_millis(), 0);
            assert!(text.parse::<TimeoutParameter>().is_err() && text.parse::<TtlParameter>().is_err());
        }
        for text in ["", "5", "-1s", "soon", "99999999999999999999d"] {
            assert!(text.parse::<WaitParameter>().is_err(), "{text}");
        }
    }
}
