//! The URL of a running store. General URL parsers do not accept a list of hosts.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::tls::StoreTls;

/// The value of a query parameter is secret if the parameter's name contains one of these words.
const SECRET_PARAMETERS: [&str; 4] = ["pass", "secret", "token", "properties"];
/// The characters that would end a login, or be dropped from it, in the URL parser of an adapter.
const DELIMITERS: &AsciiSet = &CONTROLS.add(b' ').add(b'/').add(b'?').add(b'#').add(b'[').add(b']');
/// The schemes in which a login without a colon is a user.
const SCHEMES_WITH_USER: [&str; 6] = ["postgres", "postgresql", "mongodb", "mongodb+srv", "mysql", "mariadb"];

/// A URL of the form `SCHEME://[LOGIN@]HOST[:PORT][,HOST[:PORT]...][/PATH][?QUERY]`, in which each address is a
/// node. The port is optional if the store has a standard port. The scheme of an SQL store may name the
/// application's driver, as in `jdbc:postgresql` or `mysql+pymysql`; parsing removes that name.
/// `Display` and `Debug` omit passwords, because their output goes into summaries and logs.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreUrl {
    scheme: String,
    /// The text before the `@`, in which the [`DELIMITERS`] are percent-encoded.
    login: Option<String>,
    addresses: Vec<String>,
    /// The path and the query, verbatim.
    options: String,
    /// The files for TLS, which are not part of the text.
    pub(super) tls: Option<StoreTls>,
}

/// The text is not a [`StoreUrl`]. No error quotes the text, because any part of a malformed URL may be a
/// password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseStoreUrlError {
    /// The text has no `://`.
    #[error("expected a URL such as SCHEME://HOST:PORT,HOST:PORT")]
    NoScheme,
    /// An `@` does not end the login.
    #[error("an `@` in a password or in a query must be written as %40")]
    UnescapedAt,
    /// The address at this position, counted from 1, is not of the form `HOST:PORT`.
    #[error("address {0} of the URL is invalid: expected HOST:PORT")]
    InvalidAddress(usize),
    /// The address at this position, counted from 1, repeats an earlier one.
    #[error("address {0} of the URL repeats an earlier address")]
    DuplicateAddress(usize),
}

impl StoreUrl {
    /// Returns the text before `://`, without the name of a driver.
    #[must_use]
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns the `HOST:PORT` of each node, or the DNS name of a `mongodb+srv` URL. There is at least one.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns true if `Display` hides a part of the URL.
    #[must_use]
    pub fn has_password(&self) -> bool {
        self.to_string() != self.expose()
    }

    /// Returns the decoded user and password. A login without a colon is a password, as it is for `redis-cli`,
    /// unless the store's own clients take it for a user.
    pub(super) fn login(&self) -> (Option<String>, Option<String>) {
        let (user, password) = self.raw_login();
        (user.filter(|user| !user.is_empty()).map(decode), password.map(decode))
    }

    fn raw_login(&self) -> (Option<&str>, Option<&str>) {
        let Some(login) = self.login.as_deref() else { return (None, None) };
        match login.split_once(':') {
            Some((user, password)) => (Some(user), Some(password)),
            None if SCHEMES_WITH_USER.contains(&self.scheme()) => (Some(login), None),
            None => (None, Some(login)),
        }
    }

    /// Returns the decoded segments of the path.
    pub(super) fn path(&self) -> Vec<String> {
        let path = self.options.split('?').next().unwrap_or_default();
        path.split('/').filter(|segment| !segment.is_empty()).map(decode).collect()
    }

    /// Returns the names and the undecoded values of the query's parameters.
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        let query = self.options.split_once('?').map_or("", |(_, query)| query);
        query.split('&').filter(|it| !it.is_empty()).map(|it| it.split_once('=').unwrap_or((it, "")))
    }

    /// Replaces the URL's passwords in a text that a store or its client library has produced.
    pub(super) fn redact(&self, text: &str) -> String {
        let in_query = self.parameters().filter(|(name, _)| is_secret(name)).map(|(_, value)| value);
        let passwords = in_query.chain(self.raw_login().1).flat_map(|raw| [raw.to_owned(), decode(raw)]);
        passwords
            .filter(|password| !password.is_empty())
            .fold(text.to_owned(), |text, password| text.replace(&password, "PASSWORD"))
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
        let scheme = without_driver(scheme);
        // A password may contain any character except `@`, which must be written as %40.
        let (login, rest) =
            rest.split_once('@').map_or((None, rest), |(login, rest)| (Some(login.to_owned()), rest));
        let ends_in_query =
            |login: &String| login.split_once('?').is_some_and(|(_, query)| query.contains('='));
        if rest.contains('@') || login.as_ref().is_some_and(ends_in_query) {
            return Err(ParseStoreUrlError::UnescapedAt);
        }
        let login = login.map(|login| utf8_percent_encode(&login, DELIMITERS).to_string());
        let (hosts, options) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let mut addresses = Vec::new();
        for (position, address) in (1..).zip(hosts.split(',')) {
            let address = with_port(address, scheme).ok_or(ParseStoreUrlError::InvalidAddress(position))?;
            if addresses.contains(&address) {
                return Err(ParseStoreUrlError::DuplicateAddress(position));
            }
            addresses.push(address);
        }
        Ok(Self { scheme: scheme.to_owned(), login, addresses, options: options.to_owned(), tls: None })
    }
}

/// Removes the name of a driver from the scheme of an SQL store.
fn without_driver(scheme: &str) -> &str {
    match scheme.trim_start_matches("jdbc:").split('+').next() {
        Some(store @ ("postgres" | "postgresql" | "mysql" | "mariadb")) => store,
        Some("mysql2") => "mysql",
        _ => scheme,
    }
}

/// Returns `address` as `HOST:PORT`, with the default port of `scheme` if the address has none. Returns `None` if
/// the address is invalid.
fn with_port(address: &str, scheme: &str) -> Option<String> {
    let default_port = match scheme {
        "redis" | "rediss" | "valkey" | "valkeys" => Some(6379),
        "redis+sentinel" | "rediss+sentinel" | "valkey+sentinel" | "valkeys+sentinel" => Some(26379),
        "etcd" | "etcds" => Some(2379),
        "mysql" | "mariadb" => Some(3306),
        "couchdb" => Some(5984),
        "couchdbs" => Some(6984),
        "postgres" | "postgresql" => Some(5432),
        "mongodb" => Some(27017),
        // The DNS records have the ports.
        "mongodb+srv" if !address.is_empty() && !address.contains(':') => return Some(address.to_owned()),
        "nats" => Some(4222),
        _ => None,
    };
    // The colons of an IPv6 address are within brackets.
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<u16>().ok()?),
        None => (address, default_port?),
    };
    (!host.is_empty()).then(|| format!("{host}:{port}"))
}

/// Decodes the percent-encoding of a part of a URL.
pub(super) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn is_secret(parameter: &str) -> bool {
    SECRET_PARAMETERS.iter().any(|word| parameter.to_lowercase().contains(word))
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let login = match self.raw_login() {
            (Some(user), Some(_)) => Some(format!("{user}:PASSWORD")),
            (None, Some(_)) => Some("PASSWORD".to_owned()),
            (user, None) => user.map(str::to_owned),
        };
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
            ("postgres://app@a:1/db", "postgres://app@a:1/db"),
            ("redis://:hun%2Fter2@a:1,b:2", "redis://:PASSWORD@a:1,b:2"),
            ("postgres://a:1/db?password=hunter2&x=y", "postgres://a:1/db?password=PASSWORD&x=y"),
        ] {
            let url: StoreUrl = text.parse().unwrap();
            assert_eq!(url.expose(), text);
            assert_eq!(format!("{url:?}"), format!("StoreUrl({shown})"));
        }
    }

    #[test]
    fn password_cannot_end_the_login_for_an_adapter() {
        let url: StoreUrl = "postgres://app:a/b?c#[d]%40@host/db".parse().unwrap();
        assert_eq!(url.expose(), "postgres://app:a%2Fb%3Fc%23%5Bd%5D%40@host:5432/db");
        assert_eq!(url.login().1.unwrap(), "a/b?c#[d]@");
    }

    #[test]
    fn passwords_are_removed_from_other_texts_in_both_spellings() {
        let url: StoreUrl = "postgres://app:a%40b@host/db?sslpassword=hunter2&x=y".parse().unwrap();
        assert_eq!(url.redact("app a%40b a@b hunter2 y"), "app PASSWORD PASSWORD PASSWORD y");
    }

    #[test]
    fn known_schemes_have_a_default_port() {
        let url: StoreUrl = "postgres://app:hunter2@a,[::1],b:1/db".parse().unwrap();
        assert_eq!(url.addresses(), ["a:5432", "[::1]:5432", "b:1"]);
    }

    #[test]
    fn urls_of_applications_are_accepted() {
        for (text, shown) in [
            (
                "jdbc:postgresql://a/db?user=app&password=x",
                "postgresql://a:5432/db?user=app&password=PASSWORD",
            ),
            ("postgresql+psycopg://app@a/db", "postgresql://app@a:5432/db"),
            ("mysql2://a/db", "mysql://a:3306/db"),
            ("mongodb+srv://app@a.example.com/db", "mongodb+srv://app@a.example.com/db"),
        ] {
            assert_eq!(text.parse::<StoreUrl>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        let error = |text: &str| text.parse::<StoreUrl>().unwrap_err();
        assert_eq!(error("redis://:a@b@c:1"), ParseStoreUrlError::UnescapedAt);
        assert_eq!(error("postgres://a/db?password=b@c"), ParseStoreUrlError::UnescapedAt);
        assert_eq!(error("redis://user:hunter2"), ParseStoreUrlError::InvalidAddress(1));
        assert_eq!(error("redis://a,"), ParseStoreUrlError::InvalidAddress(2));
        assert_eq!(error("other://a"), ParseStoreUrlError::InvalidAddress(1));
        assert_eq!(error("redis://a,a:6379"), ParseStoreUrlError::DuplicateAddress(2));
    }
}
