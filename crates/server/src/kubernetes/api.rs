//! A read-only client for the three Kubernetes objects that a node needs. It authenticates with the pod's
//! service account.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use bytes::Bytes;
use chinwag_client::{TlsEnvironment, dns};
use http_body_util::{BodyExt, Empty};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const SERVICE_ACCOUNT_DEFAULT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A failure of TCP, TLS, HTTP or JSON decoding. Callers treat all of these alike.
type RequestFailure = Box<dyn std::error::Error + Send + Sync>;

/// Formats `error` with its causes, which the errors of hyper leave out of their messages.
fn with_causes(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}

/// The Kubernetes API could not be read.
#[derive(Debug, thiserror::Error)]
pub enum KubernetesApiError {
    /// This environment variable is missing or invalid.
    #[error("cannot find the Kubernetes API: the environment variable {0} is missing or invalid")]
    Environment(&'static str),
    /// A file of the service account could not be read.
    #[error("cannot read the service account file {}: {source}", path.display())]
    ServiceAccount {
        /// The path that was accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The request got no valid response.
    #[error("cannot get {path} from the Kubernetes API: {}", with_causes(&**source))]
    Request {
        /// The path that was accessed.
        path: String,
        /// The underlying error.
        source: RequestFailure,
    },
    /// The API server rejected the request.
    #[error("cannot get {path} from the Kubernetes API: {status}")]
    Status {
        /// The path that was accessed.
        path: String,
        /// The status of the response.
        status: StatusCode,
    },
}

impl KubernetesApiError {
    /// Returns the HTTP status, if the API server rejected the request.
    pub(super) fn status(&self) -> Option<StatusCode> {
        if let Self::Status { status, .. } = self { Some(*status) } else { None }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Object<Spec> {
    pub(super) metadata: Metadata,
    pub(super) spec: Spec,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metadata {
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    pub(super) deletion_timestamp: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct StatefulSetSpec {
    pub(super) replicas: u32,
    #[serde(default)]
    pub(super) ordinals: Ordinals,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Ordinals {
    pub(super) start: u32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PodSpec {
    pub(super) node_name: String,
}

/// The API server of the Kubernetes cluster in which this process runs.
#[derive(Debug)]
pub(super) struct KubernetesApi {
    host: String,
    port: u16,
    namespace: String,
    service_account: PathBuf,
}

impl KubernetesApi {
    /// Reads the API server's address from the environment variables that Kubernetes sets in every container.
    pub(super) fn from_environment(service_account: Option<&Path>) -> Result<Self, KubernetesApiError> {
        let service_account = service_account.unwrap_or_else(|| Path::new(SERVICE_ACCOUNT_DEFAULT));
        Ok(Self {
            host: variable("KUBERNETES_SERVICE_HOST")?,
            port: variable("KUBERNETES_SERVICE_PORT")?,
            namespace: read_trimmed(service_account.join("namespace"))?,
            service_account: service_account.to_owned(),
        })
    }

    pub(super) async fn stateful_set(
        &self,
        name: &str,
    ) -> Result<Object<StatefulSetSpec>, KubernetesApiError> {
        self.get(format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.namespace)).await
    }

    pub(super) async fn pod(&self, name: &str) -> Result<Object<PodSpec>, KubernetesApiError> {
        self.get(format!("/api/v1/namespaces/{}/pods/{name}", self.namespace)).await
    }

    /// Returns a Kubernetes node. This module calls it a machine, to distinguish it from a chinwag node.
    pub(super) async fn machine(
        &self,
        name: &str,
    ) -> Result<Object<serde::de::IgnoredAny>, KubernetesApiError> {
        self.get(format!("/api/v1/nodes/{name}")).await
    }

    async fn get<T: DeserializeOwned>(&self, path: String) -> Result<T, KubernetesApiError> {
        // The kubelet rotates both files, so they are read for every request.
        let token = read_trimmed(self.service_account.join("token"))?;
        let authorities = read_trimmed(self.service_account.join("ca.crt"))?;
        let response = async {
            let addresses = match self.host.parse::<IpAddr>() {
                Ok(ip) => vec![(ip, self.port).into()],
                Err(_name) => dns::lookup(format!("{}:{}", self.host, self.port)).await?,
            };
            timeout(REQUEST_TIMEOUT, Box::pin(self.send(&addresses, &path, &token, &authorities)))
                .await
                .map_err(io::Error::from)?
        };
        match response.await {
            Ok((StatusCode::OK, body)) => serde_json::from_slice(&body)
                .map_err(|error| KubernetesApiError::Request { path, source: error.into() }),
            Ok((status, _)) => Err(KubernetesApiError::Status { path, status }),
            Err(source) => Err(KubernetesApiError::Request { path, source }),
        }
    }

    async fn send(
        &self,
        addresses: &[SocketAddr],
        path: &str,
        token: &str,
        authorities: &str,
    ) -> Result<(StatusCode, Bytes), RequestFailure> {
        let stream = TcpStream::connect(addresses).await?;
        let server_name = ServerName::try_from(self.host.clone())?;
        let stream = tls_connector(authorities)?.connect(server_name, stream).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // The task ends when `sender` is dropped.
        tokio::spawn(connection);
        let request = Request::get(path)
            .header(HOST, "kubernetes.default.svc")
            .header(AUTHORIZATION, format!("Bearer {token}"))
            .body(Empty::<Bytes>::new())?;
        let response = sender.send_request(request).await?;
        Ok((response.status(), response.into_body().collect().await?.to_bytes()))
    }
}

/// Returns a connector that trusts only the PEM certificates in `authorities`.
fn tls_connector(authorities: &str) -> Result<TlsConnector, RequestFailure> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
        roots.add(certificate?)?;
    }
    let config = ClientConfig::builder_with_provider(TlsEnvironment::default().provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

fn variable<T: std::str::FromStr>(name: &'static str) -> Result<T, KubernetesApiError> {
    env::var(name).ok().and_then(|value| value.parse().ok()).ok_or(KubernetesApiError::Environment(name))
}

fn read_trimmed(path: PathBuf) -> Result<String, KubernetesApiError> {
    let text =
        fs::read_to_string(&path).map_err(|source| KubernetesApiError::ServiceAccount { path, source })?;
    Ok(text.trim().to_owned())
}
