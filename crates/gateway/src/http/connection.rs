//! One HTTP/1.1 or HTTP/2 connection: its limits, its idle timeout and its shutdown. Requests are interpreted
//! in `routes`.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};
use chinwag_protocol::memory::{ClientIp, MemoryAccount, SMALL_BYTES};
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Incoming};
use hyper::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, X_CONTENT_TYPE_OPTIONS};
use hyper::http::{HeaderName, HeaderValue, Method, Request, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};
use tower::ServiceBuilder;

use super::call::{HandlerFuture, RequestSource};
use super::problem::{Code, Problem};
use super::{cors, routes};
use crate::shared::ByteStream;
use crate::shared::backlog::{Backlog, BacklogReader};
use crate::shared::limits::{
    CANCELLED_MAX, ConnectionClass, HEAD_BYTES_MAX, HEAD_TIMEOUT, RESERVED_PATHS, SHUTDOWN_GRACE,
    STREAMS_MAX, TRANSFER_TIMEOUT,
};
use crate::shared::state::GatewayState;

/// The time from which a client computes the deadline of a write.
const TIME: HeaderName = HeaderName::from_static("chinwag-time");

/// The state that the requests of one connection share.
struct HttpConnection {
    gateway: Arc<GatewayState>,
    client_ip: ClientIp,
    memory: MemoryAccount,
    class: ConnectionClass,
    backlog: Backlog,
    activity: Mutex<ConnectionActivity>,
}

struct ConnectionActivity {
    /// The number of responses that the client is waiting for.
    in_flight: usize,
    /// When the last response was ready.
    last_response_at: Instant,
    /// The number of requests that the client has cancelled recently. They free their HTTP/2 streams for new
    /// requests, but the cluster still works on them.
    cancelled: usize,
}

/// A guard that counts a response as in flight.
struct PendingResponse {
    connection: Arc<HttpConnection>,
    /// When the response was ready; `None` until then.
    ready_at: Option<Instant>,
}

/// Serves requests until the connection ends. Connection errors are not logged, because they may quote
/// request data.
pub(crate) async fn serve(
    gateway: Arc<GatewayState>,
    client_ip: ClientIp,
    class: ConnectionClass,
    stream: Box<dyn ByteStream>,
) {
    let activity =
        Mutex::new(ConnectionActivity { in_flight: 0, last_response_at: Instant::now(), cancelled: 0 });
    let (reader, writer) = tokio::io::split(stream);
    let reader = BacklogReader::new(reader);
    let memory = gateway.settings.memory.open_account("http", client_ip);
    let this = Arc::new(HttpConnection {
        gateway,
        client_ip,
        memory,
        class,
        backlog: reader.backlog().clone(),
        activity,
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    // Without vectored writes, hyper would copy a body, and release its memory before it is sent.
    http.http1().writev(true);
    http.http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX.try_into().expect("the header size limit fits in 32 bits"))
        .max_send_buf_size(SMALL_BYTES);
    let service =
        ServiceBuilder::new().option_layer(cors::layer(&this.gateway.settings.allowed_origins)).service_fn({
            let this = this.clone();
            move |request| this.begin_response().respond(request)
        });
    let service = TowerToHyperService::new(service);
    let mut connection = pin!(http.serve_connection(TokioIo::new(tokio::io::join(reader, writer)), service));
    let stopped = async {
        this.gateway.stop.cancelled().await;
        sleep(SHUTDOWN_GRACE).await;
    };
    let serving = pin!(async {
        tokio::select! {
            biased;
            _ended = &mut connection => return,
            () = this.idle_timeout() => {}
            () = stopped => {}
        }
        connection.as_mut().graceful_shutdown();
        tokio::select! { biased; _ended = connection => {}, () = this.idle_timeout() => {} }
    });
    this.gateway.turns.run(&this.backlog, || this.activity.lock().in_flight > 0, serving).await;
}

impl PendingResponse {
    /// The future is kept small, as it is moved several times.
    fn respond(mut self, request: Request<Incoming>) -> impl Future<Output = Result<Response, Infallible>> {
        let version = request.version();
        let is_head = request.method() == Method::HEAD;
        let started_at = Instant::now();
        let age = self.connection.backlog.age();
        let (request, mut body_end) = watch_body(request);
        let (route, handler_future): (_, HandlerFuture) =
            match self.connection.rejection(request.uri().path()) {
                None => {
                    let HttpConnection { gateway, client_ip, memory, .. } = &*self.connection;
                    routes::dispatch(
                        gateway,
                        RequestSource { host: *client_ip, memory: memory.clone(), age },
                        request,
                    )
                }
                Some(problem) => (None, Box::pin(ready(Err(problem)))),
            };
        async move {
            let response = handler_future.await.unwrap_or_else(Problem::into_response);
            // Hyper may close a connection with an unread body, and the client's next request would get no response.
            let has_unread_body = body_end.as_mut().is_some_and(|end| end.try_recv().is_err());
            let latency = *self.ready_at.insert(Instant::now()) - started_at;
            if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                self.connection.backlog.record_failure();
            }
            let mut response = self.connection.finish(response, is_head);
            if version != Version::HTTP_2 && (has_unread_body || self.connection.serves_no_more()) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            self.connection.gateway.metrics.record_response(route, latency, response.status());
            Ok(response)
        }
    }
}

/// Returns `request` and, if it has a body in HTTP/1, a channel that receives a message once that body has been read.
fn watch_body(request: Request<Incoming>) -> (Request<Body>, Option<oneshot::Receiver<()>>) {
    if request.version() == Version::HTTP_2 || request.body().is_end_stream() {
        return (request.map(Body::new), None);
    }
    let (sender, receiver) = oneshot::channel();
    let on_end = async move { sender.send(()).ok().and(None) };
    (request.map(|body| Body::new(body.with_trailers(on_end))), Some(receiver))
}

impl HttpConnection {
    /// Returns the error for a request for `path`, if this connection must not serve the request.
    fn rejection(&self, path: &str) -> Option<Problem> {
        if self.class == ConnectionClass::Reserved && !RESERVED_PATHS.contains(&path) {
            let problem = Problem::new(Code::TooMuch, "the server has too many connections");
            return Some(
                problem.with_hint("close idle connections, or raise the server's --connections-max"),
            );
        }
        (self.activity.lock().cancelled >= CANCELLED_MAX)
            .then(|| Problem::new(Code::TooMuch, "too many requests were canceled on this connection"))
    }

    /// Returns true if an HTTP/1 connection is to end after its current response.
    fn serves_no_more(&self) -> bool {
        self.class == ConnectionClass::Reserved || self.gateway.stop.is_cancelled()
    }

    /// Applies the handling that all responses share: `HEAD`, memory accounting and common headers.
    fn finish(self: &Arc<Self>, mut response: Response, is_head: bool) -> Response {
        let length = response.body().size_hint().exact();
        if is_head {
            let length = length.filter(|_| response.status() != StatusCode::NOT_MODIFIED);
            response.headers_mut().extend(length.map(|length| (CONTENT_LENGTH, length.into())));
            *response.body_mut() = Body::empty();
        } else if length.is_none() {
            response = response.map(|events| self.clone().charge_stream(events));
        }
        // A cache would add staleness that is not measured, and a value that a browser sniffs as HTML could
        // steal a token.
        response.headers_mut().insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
        let time_ms = self.gateway.settings.client.ordering_time_ms();
        response.headers_mut().extend(time_ms.map(|time_ms| (TIME, time_ms.into())));
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
        response
    }

    /// Charges each event of a stream to the client's memory quota. The stream ends if an event exceeds the
    /// quota.
    fn charge_stream(self: Arc<Self>, events: Body) -> Body {
        Body::from_stream(stream::unfold((self, events.into_data_stream()), async |(this, mut events)| {
            let mut pending = this.begin_response();
            let event = events.next().await;
            pending.ready_at = Some(Instant::now());
            let event = event?.ok()?;
            let memory = this.memory.try_reserve(event.len())?;
            Some((Ok::<_, Infallible>(memory.attach(event)), (this, events)))
        }))
    }

    fn begin_response(self: &Arc<Self>) -> PendingResponse {
        self.activity.lock().in_flight += 1;
        PendingResponse { connection: self.clone(), ready_at: None }
    }

    /// Returns once no response has been in flight for `TRANSFER_TIMEOUT`: the client sends no more requests,
    /// or does not read its responses.
    async fn idle_timeout(&self) {
        loop {
            let deadline = {
                let mut activity = self.activity.lock();
                activity.cancelled = 0;
                (if activity.in_flight == 0 { activity.last_response_at } else { Instant::now() })
                    + TRANSFER_TIMEOUT
            };
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        let mut activity = self.connection.activity.lock();
        activity.in_flight -= 1;
        activity.cancelled += usize::from(self.ready_at.is_none());
        activity.last_response_at = self.ready_at.unwrap_or_else(Instant::now);
    }
}
