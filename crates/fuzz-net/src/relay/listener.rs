//! The port of a relay, which responds to new connections as the machine of the relay's target would.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::RelayTarget;
use crate::table::{FaultTable, NodeIndex, Reachability};

/// The length of the kernel's queue of connections that the relay has not accepted yet.
const BACKLOG: u32 = 1024;
/// The interval at which the relay checks whether a restarted process listens.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// A port whose state follows the fault table.
#[derive(Debug)]
pub(super) struct RelayListener {
    address: SocketAddr,
    /// `None` after a failure to bind the port again.
    port: Option<Port>,
    table: FaultTable,
    changes: watch::Receiver<()>,
    /// `None` for a port that all nodes share.
    from: Option<NodeIndex>,
    /// `None` for a proxy, which always accepts connections.
    target: Option<RelayTarget>,
    /// True if the target has crashed, and has not been seen listening since.
    has_crashed: bool,
}

#[derive(Debug)]
enum Port {
    Open(TcpListener),
    /// A bound socket that does not listen keeps the port, and the kernel refuses connections.
    Refusing {
        _socket: TcpSocket,
    },
    /// One connection fills the listener's queue, so Linux drops further handshakes.
    Silent {
        _listener: TcpListener,
        _filler: Option<TcpStream>,
    },
}

impl RelayListener {
    /// Listens on an ephemeral port of 127.0.0.1.
    pub(super) fn bind(
        table: &FaultTable,
        from: Option<NodeIndex>,
        target: Option<RelayTarget>,
    ) -> io::Result<Self> {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into())?.listen(BACKLOG)?;
        Ok(Self {
            address: listener.local_addr()?,
            port: Some(Port::Open(listener)),
            table: table.clone(),
            changes: table.watch_changes(),
            from,
            target,
            has_crashed: false,
        })
    }

    pub(super) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the next connection. The port follows the faults only during this call.
    pub(super) async fn accept(&mut self) -> io::Result<TcpStream> {
        loop {
            let reachability = self.reachability().await;
            self.set_port(reachability).await?;
            let accepting = async {
                match &self.port {
                    Some(Port::Open(listener)) => listener.accept().await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                _changed = self.changes.changed() => {}
                () = sleep(PROBE_INTERVAL), if self.has_crashed => {}
                accepted = accepting => return Ok(accepted?.0),
            }
        }
    }

    async fn reachability(&mut self) -> Reachability {
        let Some(RelayTarget { node, target }) = self.target else { return Reachability::Open };
        let reachability = self.table.reachability(self.from, node);
        self.has_crashed = match reachability {
            Reachability::Refusing => true,
            Reachability::Open if self.has_crashed => TcpStream::connect(target).await.is_err(),
            Reachability::Open | Reachability::Silent => return reachability,
        };
        if self.has_crashed { Reachability::Refusing } else { Reachability::Open }
    }

    async fn set_port(&mut self, reachability: Reachability) -> io::Result<()> {
        if let (Some(Port::Open(_)), Reachability::Open)
        | (Some(Port::Refusing { .. }), Reachability::Refusing)
        | (Some(Port::Silent { .. }), Reachability::Silent) = (&self.port, reachability)
        {
            return Ok(());
        }
        self.port = None;
        let socket = bind(self.address)?;
        self.port = Some(match reachability {
            Reachability::Open => Port::Open(socket.listen(BACKLOG)?),
            Reachability::Refusing => Port::Refusing { _socket: socket },
            Reachability::Silent => {
                let listener = socket.listen(0)?;
                // Another connection may have filled the queue first, so the handshake must not be awaited.
                let filler = timeout(PROBE_INTERVAL, TcpStream::connect(self.address)).await;
                Port::Silent { _listener: listener, _filler: filler.ok().transpose()? }
            }
        });
        Ok(())
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    // The connections that the previous listener has accepted still use the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
