//! One connection of HTTP/1.1 or HTTP/2: what it may have under way, and when it ends. Refuses to know what is asked.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use hyper::body::Incoming;
use hyper::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, X_CONTENT_TYPE_OPTIONS};
use hyper::http::{HeaderValue, Method, Request, StatusCode, Version};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::{
    ABANDONED_MAX, ANSWER_BYTES_FREE, HEAD_BYTES_MAX, HEAD_TIMEOUT, LAST_CALL, Peer, STREAMS_MAX, Share,
    TRANSFER_TIMEOUT,
};
use crate::problem::{Code, Problem};
use crate::routes::{self, Answering};
use crate::server::Shared;

/// With or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// What the requests of a connection share.
struct Connection {
    shared: Arc<Shared>,
    peer: Peer,
    activity: Mutex<Activity>,
}

struct Activity {
    /// Answers that the client waits for.
    awaited: usize,
    /// When the last one was ready.
    last: Instant,
    /// Answers that it has given up lately. The cluster works on them all the same, and they leave their streams to others.
    abandoned: usize,
}

/// An answer that is being made.
struct Awaited {
    connection: Arc<Connection>,
    /// When it was ready.
    ready: Option<Instant>,
}

/// Bytes of an answer, which count as the client's until they are sent.
struct Unsent {
    bytes: Bytes,
    _memory: Share,
}

/// Answers requests until the connection ends. How it ends is not logged: its errors may quote what was sent.
pub(crate) async fn serve(shared: Arc<Shared>, peer: Peer, stream: Box<dyn Stream>) {
    let activity = Mutex::new(Activity { awaited: 0, last: Instant::now(), abandoned: 0 });
    let this = Arc::new(Connection { shared, peer, activity });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    http.http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX.try_into().expect("it is a few kilobytes"))
        .max_send_buf_size(ANSWER_BYTES_FREE);
    let service = service_fn(|request| this.awaited().answer(request));
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let stopped = async {
        this.shared.stop.cancelled().await;
        sleep(LAST_CALL).await;
    };
    tokio::select! {
        biased;
        _ended = &mut connection => return,
        () = this.silent() => {}
        () = stopped => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! { biased; _ended = connection => {}, () = this.silent() => {} }
}

impl Awaited {
    /// The future is kept small, as it is moved several times.
    fn answer(mut self, request: Request<Incoming>) -> impl Future<Output = Result<Response, Infallible>> {
        let (version, is_head, began) = (request.version(), request.method() == Method::HEAD, Instant::now());
        let (route, answering): (_, Answering) = if self.connection.activity.lock().abandoned < ABANDONED_MAX
        {
            routes::answer(&self.connection.shared, self.connection.peer, request.map(Body::new))
        } else {
            (
                None,
                Box::pin(ready(Err(Problem::new(
                    Code::TooMuch,
                    "this connection has given up too many requests",
                )))),
            )
        };
        async move {
            let response = answering.await.unwrap_or_else(Problem::into_response);
            let took = *self.ready.insert(Instant::now()) - began;
            let response = self.connection.finish(response, version, is_head);
            self.connection.shared.meters.answered(route, took, response.status());
            Ok(response)
        }
    }
}

impl Connection {
    /// Does what all answers need.
    fn finish(self: &Arc<Self>, mut response: Response, version: Version, is_head: bool) -> Response {
        let (is_multiplexed, length) = (version == Version::HTTP_2, response.body().size_hint().exact());
        if is_head {
            let length = length.filter(|_| response.status() != StatusCode::NOT_MODIFIED);
            response.headers_mut().extend(length.map(|it| (CONTENT_LENGTH, it.into())));
            *response.body_mut() = Body::empty();
        } else if length.is_none() {
            response = response.map(|events| self.clone().stream(events));
        } else if is_multiplexed && length > Some(ANSWER_BYTES_FREE as u64) {
            response = self.count_in(response).unwrap_or_else(Problem::into_response);
        }
        // A cache would add staleness that nobody counts, and a value that a browser takes for a page could steal a token.
        response.headers_mut().insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
        if !is_multiplexed && self.shared.stop.is_cancelled() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Has a large answer count as the client's memory: over HTTP/2 it could leave a hundred untaken.
    fn count_in(&self, response: Response) -> Result<Response, Problem> {
        let (head, body) = response.into_parts();
        let bytes = body.collect().now_or_never().and_then(Result::ok).map(|it| it.to_bytes());
        let bytes = self.unsent(bytes.expect("a body whose length is known is in memory"));
        let bytes =
            bytes.ok_or_else(|| Problem::new(Code::TooMuch, "too many large answers are not taken yet"))?;
        Ok(Response::from_parts(head, bytes.into()))
    }

    /// The same for each event of a stream, which ends if there is no room for one.
    fn stream(self: Arc<Self>, events: Body) -> Body {
        Body::from_stream(stream::unfold((self, events.into_data_stream()), async |(this, mut events)| {
            let mut awaited = this.awaited();
            let event = events.next().await;
            awaited.ready = Some(Instant::now());
            Some((Ok::<_, Infallible>(this.unsent(event?.ok()?)?), (this, events)))
        }))
    }

    fn unsent(&self, bytes: Bytes) -> Option<Bytes> {
        let _memory = self.shared.memory.take(self.peer, bytes.len())?;
        Some(Bytes::from_owner(Unsent { bytes, _memory }))
    }

    fn awaited(self: &Arc<Self>) -> Awaited {
        self.activity.lock().awaited += 1;
        Awaited { connection: self.clone(), ready: None }
    }

    /// Returns once the client has waited for nothing for too long: it asks no more, or does not take what it was answered.
    async fn silent(&self) {
        loop {
            let due = {
                let mut activity = self.activity.lock();
                activity.abandoned = 0;
                (if activity.awaited == 0 { activity.last } else { Instant::now() }) + TRANSFER_TIMEOUT
            };
            if due <= Instant::now() {
                return;
            }
            sleep_until(due).await;
        }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        let mut activity = self.connection.activity.lock();
        activity.awaited -= 1;
        activity.abandoned += usize::from(self.ready.is_none());
        activity.last = self.ready.unwrap_or_else(Instant::now);
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
