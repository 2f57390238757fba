//! The HTTP endpoint from which Prometheus scrapes the metrics of `chinwag lag --listen`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use chinwag_adapters::LagMonitor;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The number of latest connections that stay open. Idle connections therefore cannot block a scrape.
const CONNECTIONS_MAX: usize = 64;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Serves the metrics of `monitor` at `/metrics`.
pub(super) async fn serve(listener: &TcpListener, monitor: &LagMonitor) -> Infallible {
    let mut connections = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                connections.truncate(CONNECTIONS_MAX - 1);
                connections
                    .push_front(AbortOnDropHandle::new(tokio::spawn(respond(stream, monitor.clone()))));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn respond(stream: TcpStream, monitor: LagMonitor) {
    let service = service_fn(|request| {
        ready(match request.uri().path() {
            "/metrics" => Response::builder()
                .header(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")
                .body(monitor.metrics()),
            _ => Response::builder()
                .status(StatusCode::NOT_FOUND)
                .body("The metrics are at /metrics.\n".to_owned()),
        })
    });
    // The scraper reports its own failures.
    http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service).await.ok();
}
