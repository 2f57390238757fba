//! The HTTP server of the live page. A lab cannot run within another runtime, so a second thread serves the
//! connections and passes each request to the thread that owns the lab.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::api::{PageBackend, PageRequest};
use super::page;
use super::recording::LabRecording;

const BODY_BYTES_MAX: usize = 64 << 10;
/// How long a client may take to send the head of a request, and again to send the body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The channel to the lab's thread, for requests and the senders of their responses.
type BackendSender = mpsc::Sender<(PageRequest, oneshot::Sender<String>)>;

/// A server for the lab's page on 127.0.0.1. The page can drive the simulation, but cannot access any file.
///
/// ```no_run
/// let server = chinwag_lab::LabServer::bind(0)?;
/// println!("open {}", server.url());
/// server.serve(chinwag_lab::LabRecording::sandbox()?);
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct LabServer {
    listener: TcpListener,
    address: SocketAddr,
    runtime: Runtime,
}

#[derive(Debug, thiserror::Error)]
enum HttpError {
    #[error("the Host header must name 127.0.0.1 or localhost")]
    ForeignHost,
    #[error("the Origin header must name the lab's own page")]
    ForeignOrigin,
    #[error("the lab serves only GET / and POST /api")]
    NotFound,
    #[error("the request is larger than {BODY_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the request's body did not arrive completely")]
    IncompleteBody,
    #[error("invalid request: {0}")]
    InvalidBody(#[from] serde_json::Error),
    #[error("the lab has stopped")]
    Stopped,
}

impl HttpError {
    fn into_response(self) -> Response<String> {
        let status = match self {
            Self::ForeignHost | Self::ForeignOrigin => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::IncompleteBody | Self::InvalidBody(_) => StatusCode::BAD_REQUEST,
            Self::Stopped => StatusCode::SERVICE_UNAVAILABLE,
        };
        response(status, "text/plain; charset=utf-8", self.to_string())
    }
}

impl LabServer {
    /// Listens on `port` of 127.0.0.1. Port 0 chooses a free port.
    ///
    /// # Errors
    /// Returns the operating system's error, for example if the port is in use.
    ///
    /// # Panics
    /// Panics if called within a tokio runtime.
    pub fn bind(port: u16) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, port)))?;
        Ok(Self { address: listener.local_addr()?, listener, runtime })
    }

    /// Returns the page's URL, with the port that was actually bound.
    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// Serves the page until the process ends. All browser tabs share `recording`.
    ///
    /// # Panics
    /// Panics if called within a tokio runtime.
    pub fn serve(self, recording: LabRecording) {
        let (sender, mut requests) = mpsc::channel(1);
        std::thread::spawn(move || self.runtime.block_on(accept(self.listener, sender)));
        let mut backend = PageBackend::new(recording);
        while let Some((request, responder)) = requests.blocking_recv() {
            // The tab may have been closed meanwhile.
            responder.send(backend.handle(request).to_string()).ok();
        }
    }
}

async fn accept(listener: TcpListener, backend: BackendSender) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(serve_connection(stream, backend.clone()))),
            Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

async fn serve_connection(stream: TcpStream, backend: BackendSender) -> hyper::Result<()> {
    let service = service_fn(|request| async {
        Ok::<_, Infallible>(route(request, &backend).await.unwrap_or_else(HttpError::into_response))
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(READ_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

/// Responds to one request. Other websites cannot use the lab: the check of `Host` prevents DNS rebinding, and
/// the check of `Origin` prevents cross-site requests.
async fn route(request: Request<Incoming>, backend: &BackendSender) -> Result<Response<String>, HttpError> {
    let (head, body) = request.into_parts();
    let header_text = |name| head.headers.get(name)?.to_str().ok();
    let host = header_text(header::HOST).filter(|host| is_loopback(host)).ok_or(HttpError::ForeignHost)?;
    match (&head.method, head.uri.path()) {
        (&Method::GET | &Method::HEAD, "/") => {
            Ok(response(StatusCode::OK, "text/html; charset=utf-8", page::live()))
        }
        (&Method::POST, "/api") => {
            if header_text(header::ORIGIN).and_then(|origin| origin.strip_prefix("http://")) != Some(host) {
                return Err(HttpError::ForeignOrigin);
            }
            let request = read_request(body).await?;
            let (responder, json) = oneshot::channel();
            backend.send((request, responder)).await.map_err(|_closed| HttpError::Stopped)?;
            Ok(response(
                StatusCode::OK,
                "application/json",
                json.await.map_err(|_closed| HttpError::Stopped)?,
            ))
        }
        _ => Err(HttpError::NotFound),
    }
}

/// Returns true if `host` names this machine. Any port is accepted, because an SSH tunnel may change the port.
fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| matches!(authority.host(), "127.0.0.1" | "localhost"))
}

async fn read_request(body: Incoming) -> Result<PageRequest, HttpError> {
    match timeout(READ_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(collected)) => Ok(serde_json::from_slice(&collected.to_bytes())?),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(HttpError::TooLarge),
        Ok(Err(_)) | Err(_) => Err(HttpError::IncompleteBody),
    }
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content_type)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::X_FRAME_OPTIONS, "DENY")
        .body(body)
        .expect("the headers are valid constants")
}
