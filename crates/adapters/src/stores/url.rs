//! The URL of a running store. General URL parsers do not accept a list of hosts.

use std::fmt;
use std::str::FromStr;

/// The value of a query parameter is secret if the parameter's name contains one of these words.
const SECRET_PARAMETERS: [&str; 4] = ["pass", "secret", "token", "properties"];

/// A URL of the form `SCHEME://[LOGIN@]HOST:PORT[,HOST:PORT...][/PATH][?QUERY]`, in which each address is a
/// node. `Display` and `Debug` omit passwords, because their output goes into summaries and logs.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreUrl {
    scheme: String,
    /// The text before the `@`, verbatim.
    pub(super) login: Option<String>,
    addresses: Vec<String>,
    /// The path and the query, verbatim.
    options: String,
}

/// The text is not a [`StoreUrl`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseStoreUrlError {
    /// The text has no `://`.
    #[error("expected a URL such as SCHEME://HOST:PORT,HOST:PORT")]
    NoScheme,
    /// A node's address is not of the form `HOST:PORT`.
    #[error("invalid address `{0}`: expected HOST:PORT")]
    InvalidAddress(String),
    /// A node's address is listed twice.
    #[error("the address `{0}` is listed twice")]
    DuplicateAddress(String),
}

impl StoreUrl {
    /// Returns the text before `://`.
    #[must_use]
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns the `HOST:PORT` of each node. There is at least one.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(super) fn has_options(&self) -> bool {
        !self.options.is_empty()
    }

    /// Returns the URL with its passwords.
    pub(super) fn expose(&self) -> String {
        let login = self.login.as_ref().map(|login| format!("{login}@")).unwrap_or_default();
        format!("{}://{login}{}{}", self.scheme, self.addresses.join(","), self.options)
    }
}

impl FromStr for StoreUrl {
    type Err = ParseStoreUrlError;

    fn from_str(text: &str) -> Result<Self, ParseStoreUrlError> {
        let (scheme, rest) = text.split_once("://").ok_or(ParseStoreUrlError::NoScheme)?;
        // A password may contain any character except `@`, which must be written as %40.
        let (login, rest) =
            rest.split_once('@').map_or((None, rest), |(login, rest)| (Some(login.to_owned()), rest));
        let (hosts, options) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let mut addresses = Vec::new();
        for address in hosts.split(',').map(str::to_owned) {
            let (host, port) = address.rsplit_once(':').unwrap_or_default();
            if host.is_empty() || host.contains('@') || port.parse::<u16>().is_err() {
                return Err(ParseStoreUrlError::InvalidAddress(address));
            }
            if addresses.contains(&address) {
                return Err(ParseStoreUrlError::DuplicateAddress(address));
            }
            addresses.push(address);
        }
        Ok(Self { scheme: scheme.to_owned(), login, addresses, options: options.to_owned() })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let login = self.login.as_ref().map(|login| match login.split_once(':') {
            Some((user, _password)) => format!("{user}:PASSWORD"),
            // A login without a colon may be a password, as it is for `redis-cli`.
            None => "PASSWORD".to_owned(),
        });
        let is_secret = |name: &str| SECRET_PARAMETERS.iter().any(|word| name.to_lowercase().contains(word));
        let options = self.options.split('&').map(|parameter| match parameter.split_once('=') {
            Some((name, _)) if is_secret(name) => format!("{name}=PASSWORD"),
            _ => parameter.to_owned(),
        });
        f.write_str(&Self { login, options: Vec::from_iter(options).join("&"), ..self.clone() }.expose())
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreUrl({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_round_trip_and_hide_passwords() {
        for (text, shown) in [
            ("etcd://[::1]:2379", "etcd://[::1]:2379"),
            ("redis://hunter2@a:1", "redis://PASSWORD@a:1"),
            ("redis://:hun/ter2@a:1,b:2", "redis://:PASSWORD@a:1,b:2"),
            ("postgres://a:1/db?password=hunter2&x=y", "postgres://a:1/db?password=PASSWORD&x=y"),
        ] {
            let url: StoreUrl = text.parse().unwrap();
            assert_eq!(url.expose(), text);
            assert_eq!(format!("{url:?}"), format!("StoreUrl({shown})"));
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        let error = |text: &str| text.parse::<StoreUrl>().unwrap_err();
        assert_eq!(error("redis://:a@b@c:1"), ParseStoreUrlError::InvalidAddress("b@c:1".to_owned()));
        assert_eq!(error("redis://a"), ParseStoreUrlError::InvalidAddress("a".to_owned()));
        assert_eq!(error("redis://a:1,a:1"), ParseStoreUrlError::DuplicateAddress("a:1".to_owned()));
    }
}
