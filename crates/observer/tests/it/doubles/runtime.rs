//! A runtime that leaks every task.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};

/// Runs each task to completion, and then keeps it alive forever.
#[derive(Debug)]
pub(super) struct LeakyRuntime(pub(super) Arc<dyn Runtime>);

impl Runtime for LeakyRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.0.new_timer(at)
    }

    fn spawn(&self, mut future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(Box::pin(async move {
            future.as_mut().await;
            std::future::pending().await
        }));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        self.0.now()
    }
}
