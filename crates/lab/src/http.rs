//! A minimal HTTP server on 127.0.0.1, for the lab's page and for the control API of `chinwag dev`.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

const BODY_BYTES_MAX: usize = 64 << 10;
/// How long a client may take to send the head of a request, and again to send the body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

pub(crate) type HttpResult = Result<Response<String>, HttpError>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("the Host header must name 127.0.0.1 or localhost")]
    ForeignHost,
    #[error("web pages of other origins cannot use this server")]
    ForeignOrigin,
    /// The field lists the endpoints.
    #[error("this server serves only {0}")]
    NotFound(&'static str),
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
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::IncompleteBody | Self::InvalidBody(_) => StatusCode::BAD_REQUEST,
            Self::Stopped => StatusCode::SERVICE_UNAVAILABLE,
        };
        response(status, PLAIN_TEXT, self.to_string())
    }
}

/// Serves connections forever. A request reaches `route` only if it is addressed to this machine, which prevents
/// DNS rebinding. `route` must check the `Origin` header before it changes anything.
pub(crate) async fn serve<F: Future<Output = HttpResult> + Send + 'static>(
    listener: TcpListener,
    route: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let route = route.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let routed = header_text(&request, header::HOST).is_some_and(is_loopback).then(|| route(request));
            async {
                let result = async { routed.ok_or(HttpError::ForeignHost)?.await }.await;
                Ok::<_, Infallible>(result.unwrap_or_else(HttpError::into_response))
            }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
        tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
    }
}

pub(crate) fn header_text(request: &Request<Incoming>, name: header::HeaderName) -> Option<&str> {
    request.headers().get(name)?.to_str().ok()
}

/// Returns true if `host` names this machine. Any port is accepted, because an SSH tunnel may change the port.
fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| matches!(authority.host(), "127.0.0.1" | "localhost"))
}

pub(crate) async fn read_body(request: Request<Incoming>) -> Result<Bytes, HttpError> {
    match timeout(READ_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(HttpError::TooLarge),
        Ok(Err(_)) | Err(_) => Err(HttpError::IncompleteBody),
    }
}

pub(crate) fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content_type)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::X_FRAME_OPTIONS, "DENY")
        .body(body)
        .expect("the headers are valid constants")
}
