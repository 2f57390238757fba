//! The connections to one Redis server, and the settings that a URL gives to those connections.

use std::time::Duration;

use chinwag_history::history::OperationOutcome;
use parking_lot::Mutex;
use redis::aio::{ConnectionLike as _, MultiplexedConnection};
use redis::{
    AsyncConnectionConfig, Client, ClientTlsConfig, ConnectionAddr, FromRedisValue, IntoConnectionInfo as _,
    Pipeline, RedisConnectionInfo, RedisResult, TlsCertificates, Value,
};
use tokio::time::{Instant, timeout_at};

use crate::error::ExternalStoreError;
use crate::stores::StoreUrl;
use crate::stores::adapter::node_error;
use crate::stores::tls::read_pem;
use crate::stores::url::decode;

/// The error codes with which Redis rejects a command or a transaction before executing it.
const NOT_APPLIED: [&str; 9] =
    ["READONLY", "NOREPLICAS", "NOAUTH", "NOPERM", "OOM", "LOADING", "MASTERDOWN", "MISCONF", "EXECABORT"];
const SERVER_PRIVILEGES: &str =
    "~chinwag:* +get +set +del +info +select +cluster|nodes +readonly +mget +ping +multi +exec +wait";
const SENTINEL_PRIVILEGES: &str = "+sentinel|master +sentinel|replicas +sentinel|sentinels";
const URL_FORMS: &str = "redis://HOST:PORT[/DATABASE] or redis+sentinel://HOST:PORT/NAME[/DATABASE]; Sentinel \
                         also accepts the parameters sentinel_username and sentinel_password";

/// The settings of connections, apart from the address. The default has no login and no TLS.
#[derive(Debug, Clone, Default)]
pub(super) struct RedisConnector {
    settings: RedisConnectionInfo,
    is_encrypted: bool,
    certificates: Option<TlsCertificates>,
}

/// The meaning of a Redis URL.
#[derive(Debug)]
pub(super) struct RedisTarget {
    pub(super) connector: RedisConnector,
    /// `None` if the URL's addresses are those of Redis servers.
    pub(super) sentinel: Option<SentinelGroup>,
}

/// A primary and its replicas that Sentinel monitors.
#[derive(Debug)]
pub(super) struct SentinelGroup {
    pub(super) name: String,
    /// The logins to try at a sentinel, in order.
    pub(super) connectors: Vec<RedisConnector>,
}

impl RedisTarget {
    pub(super) fn parse(url: &StoreUrl) -> Result<Self, ExternalStoreError> {
        let invalid = || ExternalStoreError::UrlOptions(URL_FORMS);
        let is_sentinel = url.scheme().ends_with("+sentinel");
        let mut path = url.path().into_iter();
        let group = is_sentinel.then(|| path.next().ok_or_else(invalid)).transpose()?;
        let database: u32 = path.next().map_or(Some(0), |text| text.parse().ok()).ok_or_else(invalid)?;
        let mut sentinel_login = (None, None);
        for (name, value) in url.parameters() {
            match name {
                "sentinel_username" if is_sentinel => sentinel_login.0 = Some(decode(value)),
                "sentinel_password" if is_sentinel => sentinel_login.1 = Some(decode(value)),
                _ => return Err(invalid()),
            }
        }
        if path.next().is_some() {
            return Err(invalid());
        }
        let anonymous = RedisConnector {
            settings: RedisConnectionInfo::default(),
            is_encrypted: url.tls.is_some()
                || ["rediss", "valkeys"].iter().any(|it| url.scheme().starts_with(it)),
            certificates: read_certificates(url)?,
        };
        // Sentinels often have no password, and otherwise often have that of the servers.
        let logins = if sentinel_login == (None, None) {
            vec![(None, None), url.login()]
        } else {
            vec![sentinel_login]
        };
        let connectors = logins.into_iter().map(|login| anonymous.with_login(login, 0)).collect();
        Ok(Self {
            connector: anonymous.with_login(url.login(), database),
            sentinel: group.map(|name| SentinelGroup { name, connectors }),
        })
    }

    /// Returns an error that lists all privileges if `error` is a server's report of a missing privilege.
    pub(super) fn check_denial(&self, error: &str) -> Result<(), ExternalStoreError> {
        // The client library omits the code if the server rejects the `SELECT` of a new connection.
        if !error.starts_with("NOPERM") && !error.contains("no permissions") {
            return Ok(());
        }
        let grant = |connector: &RedisConnector, privileges, place| {
            let user = quote_argument(connector.settings.username().unwrap_or("default"));
            format!("`ACL SETUSER {user} {privileges}` on every {place}")
        };
        let mut grants = vec![grant(&self.connector, SERVER_PRIVILEGES, "server")];
        if let Some(connector) = self.sentinel.as_ref().and_then(|group| group.connectors.last()) {
            grants.push(grant(connector, SENTINEL_PRIVILEGES, "sentinel"));
        }
        Err(ExternalStoreError::Privileges { error: error.to_owned(), grants: grants.join(", and ") })
    }
}

/// Returns `text` as one argument at the prompt of `redis-cli`.
fn quote_argument(text: &str) -> String {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte)) {
        return text.to_owned();
    }
    format!("\"{}\"", text.as_bytes().escape_ascii())
}

fn read_certificates(url: &StoreUrl) -> Result<Option<TlsCertificates>, ExternalStoreError> {
    let Some(tls) = &url.tls else { return Ok(None) };
    let client_tls = match &tls.client {
        Some(files) => {
            Some(ClientTlsConfig { client_cert: read_pem(&files.cert)?, client_key: read_pem(&files.key)? })
        }
        None => None,
    };
    Ok(Some(TlsCertificates { client_tls, root_cert: Some(read_pem(&tls.ca)?) }))
}

impl RedisConnector {
    /// Returns these settings with another login and database.
    pub(super) fn with_login(
        &self,
        (user, password): (Option<String>, Option<String>),
        database: u32,
    ) -> Self {
        let mut settings = RedisConnectionInfo::default().set_db(database.into()).set_skip_set_lib_name();
        if let Some(user) = user {
            settings = settings.set_username(user);
        }
        if let Some(password) = password {
            settings = settings.set_password(password);
        }
        Self { settings, ..self.clone() }
    }

    /// Creates a pool for the node `name` at `address`, without connecting.
    pub(super) fn pool(&self, name: &str, address: &str) -> Result<RedisPool, ExternalStoreError> {
        let (host, port) = address
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)))
            .ok_or_else(|| node_error(name, "has no address of the form HOST:PORT".to_owned()))?;
        let client = self.client(host.to_owned(), port);
        let client = client.map_err(|error| node_error(name, format!("cannot be queried: {error}")))?;
        Ok(RedisPool { name: name.to_owned(), client, idle: Mutex::default(), pinned: None })
    }

    /// `host` may come from a server, and so is never put into a URL, where it could set options.
    fn client(&self, host: String, port: u16) -> RedisResult<Client> {
        let address = if self.is_encrypted {
            ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None }
        } else {
            ConnectionAddr::Tcp(host, port)
        };
        let info = address.into_connection_info()?.set_redis_settings(self.settings.clone());
        match &self.certificates {
            Some(certificates) => Client::build_with_tls(info, certificates.clone()),
            None => Client::open(info),
        }
    }
}

/// A pool of connections to one node. Each request has exclusive use of a connection, because `WAIT` blocks
/// later commands and a late response must not reach another request.
#[derive(Debug)]
pub(super) struct RedisPool {
    pub(super) name: String,
    client: Client,
    idle: Mutex<Vec<MultiplexedConnection>>,
    /// A connection that all requests share instead, because a new connection may reach another server.
    pinned: Option<MultiplexedConnection>,
}

impl RedisPool {
    /// Restricts the pool to the connection of its last successful request.
    pub(super) fn into_pinned(mut self) -> Self {
        self.pinned = self.idle.get_mut().pop();
        self
    }

    /// Sends `request`, and converts the list of its replies.
    pub(super) async fn query<V: FromRedisValue>(
        &self,
        request: &Pipeline,
        timeout: Duration,
    ) -> Result<V, OperationOutcome> {
        let replies = self.send(request, timeout).await?;
        if let Some(reason) = first_error(&replies) {
            return Err(failed_outcome(replies.iter().all(is_rejection), reason));
        }
        V::from_redis_value(Value::Array(replies))
            .map_err(|error| OperationOutcome::Unknown { reason: error.to_string() })
    }

    /// Sends `request`, and returns the reply to each command, which may be an error.
    pub(super) async fn send(
        &self,
        request: &Pipeline,
        timeout: Duration,
    ) -> Result<Vec<Value>, OperationOutcome> {
        let deadline = Instant::now() + timeout;
        let idle = self.pinned.clone().or_else(|| self.idle.lock().pop());
        let mut connection = match idle {
            Some(connection) => connection,
            None => {
                let config =
                    AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
                let connecting = self.client.get_multiplexed_async_connection_with_config(&config);
                let refused = |reason: String| OperationOutcome::Rejected { reason };
                let connected = timeout_at(deadline, connecting).await;
                connected
                    .map_err(|_elapsed| refused("the connection attempt timed out".to_owned()))?
                    .map_err(|error| refused(error.to_string()))?
            }
        };
        match timeout_at(deadline, connection.req_packed_commands(request, 0, request.len())).await {
            Ok(Ok(response)) => {
                if self.pinned.is_none() {
                    self.idle.lock().push(connection);
                }
                Ok(response)
            }
            Ok(Err(error)) => {
                // The idle connections are just as old, and are probably broken too.
                self.idle.lock().clear();
                Err(OperationOutcome::Unknown { reason: error.to_string() })
            }
            Err(_elapsed) => Err(OperationOutcome::Unknown { reason: "the request timed out".to_owned() }),
        }
    }
}

pub(super) fn first_error(replies: &[Value]) -> Option<String> {
    replies.iter().find_map(|reply| match reply {
        Value::ServerError(error) => {
            Some(format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        Value::Array(nested) => first_error(nested),
        _ => None,
    })
}

pub(super) fn is_rejection(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if NOT_APPLIED.contains(&error.code()))
}

pub(super) fn failed_outcome(is_rejected: bool, reason: String) -> OperationOutcome {
    if is_rejected { OperationOutcome::Rejected { reason } } else { OperationOutcome::Unknown { reason } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_in_a_hint_is_one_argument() {
        for (user, expected) in [("app", "app"), ("a%20nopass%22%0A", r#""a nopass\"\n""#)] {
            let target = RedisTarget::parse(&format!("redis://{user}:x@a").parse().unwrap()).unwrap();
            let hint = target.check_denial("NOPERM").unwrap_err().hint().unwrap();
            assert!(hint.contains(&format!("SETUSER {expected} ~chinwag:*")), "{hint}");
        }
    }

    #[test]
    fn address_from_a_server_is_only_a_host_and_a_port() {
        for (address, host) in [("[::1]:7", "::1"), ("a@b/0?protocol=3#:7", "a@b/0?protocol=3#")] {
            let pool = RedisConnector::default().pool(address, address).unwrap();
            assert_eq!(*pool.client.get_connection_info().addr(), ConnectionAddr::Tcp(host.to_owned(), 7));
        }
    }
}
