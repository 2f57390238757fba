//! How much a client may take, and for how long.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Of a request's line and headers: room for the longest key and session.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The longest value that any bucket takes.
pub(crate) const BODY_BYTES_MAX: usize = 2 << 20;
/// Of all bodies that are under way.
pub(crate) const BODIES_BYTES_MAX: usize = 64 << 20;
/// Half of the files that a process may usually have open: the store needs the rest.
pub(crate) const CONNECTIONS_MAX: usize = 512;
/// For a handshake, and for the headers of the next request.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(15);
/// For sending a body, and for taking an answer.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// One client, as far as can be told: an address, or a network of IPv6, where a host has many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Peer(IpAddr);

impl From<IpAddr> for Peer {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// Something that clients share. None gets more once it holds as much as is left: half for the first, a quarter for the second.
#[derive(Debug)]
pub(crate) struct Pool {
    size: usize,
    /// In all, and by each.
    taken: Mutex<(usize, BTreeMap<Peer, usize>)>,
}

/// A part of a pool, until it is dropped.
#[derive(Debug)]
pub(crate) struct Share(Arc<Pool>, Peer, usize);

impl Pool {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        Arc::new(Self { size, taken: Mutex::default() })
    }

    pub(crate) fn take(self: &Arc<Self>, peer: Peer, amount: usize) -> Option<Share> {
        let (all, by_peer) = &mut *self.taken.lock();
        let held = by_peer.get(&peer).copied().unwrap_or_default() + amount;
        (held <= self.size - *all).then(|| {
            *all += amount;
            by_peer.insert(peer, held);
            Share(self.clone(), peer, amount)
        })
    }

    pub(crate) fn taken(&self) -> usize {
        self.taken.lock().0
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let Self(pool, peer, amount) = self;
        let (all, by_peer) = &mut *pool.taken.lock();
        *all -= *amount;
        let left = by_peer.remove(peer).unwrap_or_default() - *amount;
        by_peer.extend((left > 0).then_some((*peer, left)));
    }
}

/// A stream whose writes fail once an answer has waited too long for the other end to take it.
pub(crate) struct Impatient<S> {
    stream: S,
    /// From the first write that had to wait until all is flushed.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> Impatient<S> {
    pub(crate) const fn new(stream: S) -> Self {
        Self { stream, deadline: None }
    }

    fn in_time<T>(&mut self, context: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            return poll;
        }
        ready!(self.deadline.get_or_insert_with(|| Box::pin(sleep(TRANSFER_TIMEOUT))).as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Impatient<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Impatient<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.in_time(context, poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.in_time(context, poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(context);
        self.deadline.take_if(|_| poll.is_ready());
        self.in_time(context, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_shutdown(context);
        self.in_time(context, poll)
    }
}
