//! The client of etcd's JSON gateway, with TLS and logins. The gRPC clients are not used, because they need a
//! protocol buffers compiler at build time.

use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::TlsEnvironment;
use chinwag_history::history::OperationOutcome;
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use hyper_rustls::{ConfigBuilderExt as _, HttpsConnector};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value as Json, json};
use tokio::time::timeout;

use crate::error::ExternalStoreError;
use crate::stores::tls::{invalid_file, read_pem};
use crate::stores::{StoreTls, StoreUrl};

/// The error with which etcd rejects a token after any change to its users or roles.
const OLD_TOKEN: &str = "revision of auth store is old";

/// Sends requests to any node of one cluster. `Debug` omits the login and the token.
pub(super) struct EtcdGateway {
    client: Client<HttpsConnector<HttpConnector>, String>,
    scheme: &'static str,
    /// The request that logs in, if the URL has a login.
    login: Option<Json>,
    token: Mutex<Option<String>>,
    /// The node for logins. A login is a write, so a node that is behind would delay its response.
    leader: Mutex<Option<String>>,
}

impl fmt::Debug for EtcdGateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdGateway").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

/// A request that etcd rejected because of its token, or that failed in another way.
enum CallError {
    InvalidToken(String),
    Other(OperationOutcome),
}

/// The member that answers at an address.
#[derive(Debug)]
pub(super) struct MemberIdentity {
    /// The member's ID as a decimal number, which is its form in the JSON API.
    pub(super) id: String,
    pub(super) is_leader: bool,
}

impl MemberIdentity {
    fn from_metrics(metrics: &str) -> Option<Self> {
        let after = |prefix| metrics.lines().find_map(|line| line.strip_prefix(prefix));
        let (id, _) = after("etcd_server_id{server_id=\"")?.split_once('"')?;
        Some(Self {
            id: u64::from_str_radix(id, 16).ok()?.to_string(),
            is_leader: after("etcd_server_is_leader ")? == "1",
        })
    }
}

impl EtcdGateway {
    /// Creates a client with the login and the TLS settings of `url`, without connecting.
    pub(super) fn for_url(url: &StoreUrl) -> Result<Self, ExternalStoreError> {
        let login = match url.login() {
            (None, None) => None,
            (Some(name), Some(password)) => Some(json!({ "name": name, "password": password })),
            _ => return Err(ExternalStoreError::UrlOptions("etcd://USER:PASSWORD@HOST:PORT")),
        };
        Self::new(url.tls.as_ref(), url.tls.is_some() || url.scheme() == "etcds", login)
    }

    /// Creates a client that logs in with the certificate of `tls`, without connecting.
    pub(super) fn with_certificate(tls: &StoreTls) -> Result<Self, ExternalStoreError> {
        Self::new(Some(tls), true, None)
    }

    fn new(
        tls: Option<&StoreTls>,
        is_encrypted: bool,
        login: Option<Json>,
    ) -> Result<Self, ExternalStoreError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let connector = HttpsConnector::from((tcp, Arc::new(tls_config(tls, is_encrypted)?)));
        Ok(Self {
            client: Client::builder(TokioExecutor::new()).build(connector),
            scheme: if is_encrypted { "https" } else { "http" },
            login,
            token: Mutex::default(),
            leader: Mutex::default(),
        })
    }

    /// Directs later logins to `leader`, or else to the node of the request that needs the login.
    pub(super) fn set_leader(&self, leader: Option<String>) {
        *self.leader.lock() = leader;
    }

    /// Sends `request` to `/v3/PATH` at `address`. If the token has expired, the client logs in again, and the
    /// request fails as rejected. A repeated request would be sent later than its caller has recorded.
    pub(super) async fn call(
        &self,
        address: &str,
        path: &str,
        request: &Json,
        limit: Duration,
    ) -> Result<Json, OperationOutcome> {
        let calling = async {
            let token = self.token(address, None).await?;
            let result = self.post(address, path, request, token.as_deref()).await;
            if let Err(CallError::InvalidToken(_)) = result {
                self.token(address, token).await?;
            }
            result
        };
        within(limit, calling).await
    }

    /// Identifies the member at `address` by its metrics, which need no privilege. In several releases of etcd 3.5
    /// and 3.6, only root may call `maintenance/status`.
    pub(super) async fn identify(
        &self,
        address: &str,
        limit: Duration,
    ) -> Result<MemberIdentity, OperationOutcome> {
        let request = Request::get(format!("{}://{address}/metrics", self.scheme));
        let (status, body) = within(limit, self.send(request, String::new())).await?;
        MemberIdentity::from_metrics(&String::from_utf8_lossy(&body)).ok_or_else(|| {
            OperationOutcome::Unknown {
                reason: format!("the response to /metrics, with status {status}, is not that of etcd"),
            }
        })
    }

    /// Sends a request that is not measured, and repeats the request once if etcd rejects it.
    pub(super) async fn control(
        &self,
        address: &str,
        path: &str,
        request: &Json,
        limit: Duration,
    ) -> Result<Json, OperationOutcome> {
        match self.call(address, path, request, limit).await {
            Err(OperationOutcome::Rejected { .. }) => self.call(address, path, request, limit).await,
            result => result,
        }
    }

    /// Returns the current token, after logging in if there is none or if that token is `rejected`.
    async fn token(&self, address: &str, rejected: Option<String>) -> Result<Option<String>, CallError> {
        let Some(login) = &self.login else { return Ok(None) };
        let usable = || self.token.lock().clone().filter(|token| Some(token) != rejected.as_ref());
        if let Some(token) = usable() {
            return Ok(Some(token));
        }
        let node = self.leader.lock().clone().unwrap_or_else(|| address.to_owned());
        let response = self.post(&node, "auth/authenticate", login, None).await.map_err(|error| {
            let reason = format!("the login failed: {}", error.into_outcome().reason());
            CallError::Other(OperationOutcome::Rejected { reason })
        })?;
        let token = response["token"].as_str().map(str::to_owned);
        self.token.lock().clone_from(&token);
        Ok(token)
    }

    async fn post(
        &self,
        address: &str,
        path: &str,
        body: &Json,
        token: Option<&str>,
    ) -> Result<Json, CallError> {
        let mut request = Request::post(format!("{}://{address}/v3/{path}", self.scheme));
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        let (status, body) = self.send(request, body.to_string()).await?;
        let response: Json = serde_json::from_slice(&body).map_err(|_invalid| {
            unknown(format!("the response, with status {status}, is not that of etcd"))
        })?;
        let message = response["message"].as_str().unwrap_or_else(|| status.as_str()).to_owned();
        match status {
            StatusCode::OK => Ok(response),
            StatusCode::UNAUTHORIZED => Err(CallError::InvalidToken(message)),
            _ if message.contains(OLD_TOKEN) => Err(CallError::InvalidToken(message)),
            StatusCode::FORBIDDEN => Err(rejected(message)),
            _ => Err(unknown(message)),
        }
    }

    async fn send(&self, request: Builder, body: String) -> Result<(StatusCode, Bytes), CallError> {
        let request = request.body(body).map_err(|error| rejected(error.to_string()))?;
        let response = self.client.request(request).await.map_err(|error| match error.is_connect() {
            true => rejected(root_cause(&error)),
            false => unknown(root_cause(&error)),
        })?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(|error| unknown(root_cause(&error)))?;
        Ok((status, body.to_bytes()))
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, OperationOutcome> {
    let result = timeout(limit, call)
        .await
        .unwrap_or_else(|_elapsed| Err(unknown("the request timed out".to_owned())));
    result.map_err(CallError::into_outcome)
}

fn rejected(reason: String) -> CallError {
    CallError::Other(OperationOutcome::Rejected { reason })
}

fn unknown(reason: String) -> CallError {
    CallError::Other(OperationOutcome::Unknown { reason })
}

impl CallError {
    fn into_outcome(self) -> OperationOutcome {
        match self {
            Self::InvalidToken(reason) => OperationOutcome::Rejected { reason },
            Self::Other(outcome) => outcome,
        }
    }
}

/// Returns the innermost error, because the outer errors of an HTTP client name only the failed step.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
}

/// Returns a configuration that trusts the authorities of `tls`, or else those of the system.
fn tls_config(tls: Option<&StoreTls>, is_encrypted: bool) -> Result<ClientConfig, ExternalStoreError> {
    let builder = ClientConfig::builder_with_provider(TlsEnvironment::default().provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions");
    let mut roots = RootCertStore::empty();
    let Some(StoreTls { ca, client }) = tls else {
        // Without the system's authorities, every connection fails with an error that names the issuer.
        let system = is_encrypted.then(|| builder.clone().with_native_roots().ok()).flatten();
        return Ok(system.unwrap_or_else(|| builder.with_root_certificates(roots)).with_no_client_auth());
    };
    let certificates = |path| {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_pem(path)?).collect();
        parsed.map_err(|error| invalid_file(path, error))
    };
    certificates(ca)?
        .into_iter()
        .try_for_each(|it| roots.add(it))
        .map_err(|error| invalid_file(ca, error))?;
    let builder = builder.with_root_certificates(roots);
    let Some(files) = client else { return Ok(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_slice(&read_pem(&files.key)?)
        .map_err(|error| invalid_file(&files.key, error))?;
    builder
        .with_client_auth_cert(certificates(&files.cert)?, key)
        .map_err(|error| invalid_file(&files.key, error))
}
