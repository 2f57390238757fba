//! A TCP listener that owns the tasks of its connections.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The pause after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A listener on a free port of 127.0.0.1. Dropping the listener closes all its connections.
#[derive(Debug)]
pub(in crate::stores) struct LocalListener {
    pub(in crate::stores) address: SocketAddr,
    _accept_task: AbortOnDropHandle<()>,
}

impl LocalListener {
    /// Starts a listener that runs `serve` for each connection.
    pub(in crate::stores) async fn start<F>(
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> io::Result<Self>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let accept_task = tokio::spawn(async move {
            let log = |error: io::Error| tracing::debug!(%error, "a proxied connection failed");
            let mut connections = JoinSet::new();
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => drop(connections.spawn(serve(stream).unwrap_or_else(log))),
                    Err(error) => {
                        log(error);
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { address, _accept_task: AbortOnDropHandle::new(accept_task) })
    }
}
