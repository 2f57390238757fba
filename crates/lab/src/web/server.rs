//! The HTTP server of the live page. A lab cannot run within another runtime, so a second thread serves the
//! connections and passes each request to the thread that owns the lab.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode, header};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};

use super::api::{PageBackend, PageRequest};
use super::page;
use super::recording::LabRecording;
use crate::http::{self, HttpError, HttpResult, header_text, read_body, response};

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
        let serving = http::serve(self.listener, move |request| route(request, sender.clone()));
        std::thread::spawn(move || self.runtime.block_on(serving));
        let mut backend = PageBackend::new(recording);
        while let Some((request, responder)) = requests.blocking_recv() {
            // The tab may have been closed meanwhile.
            responder.send(backend.handle(request).to_string()).ok();
        }
    }
}

/// Responds to one request. The check of `Origin` prevents cross-site requests.
async fn route(request: Request<Incoming>, backend: BackendSender) -> HttpResult {
    match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/") => {
            Ok(response(StatusCode::OK, "text/html; charset=utf-8", page::live()))
        }
        (&Method::POST, "/api") => {
            let origin =
                header_text(&request, header::ORIGIN).and_then(|origin| origin.strip_prefix("http://"));
            if origin != header_text(&request, header::HOST) {
                return Err(HttpError::ForeignOrigin);
            }
            let request = serde_json::from_slice(&read_body(request).await?)?;
            let (responder, json) = oneshot::channel();
            backend.send((request, responder)).await.map_err(|_closed| HttpError::Stopped)?;
            Ok(response(
                StatusCode::OK,
                "application/json",
                json.await.map_err(|_closed| HttpError::Stopped)?,
            ))
        }
        _ => Err(HttpError::NotFound("GET / and POST /api")),
    }
}
