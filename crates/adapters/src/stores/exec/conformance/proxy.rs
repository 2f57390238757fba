//! The proxies between an adapter and its store, with which the conformance test delays and loses replies.
//!
//! The proxies know no store's protocol, and a value may be encoded or compressed. They recognize a write by its
//! size alone.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::stores::exec::messages::NodeAddress;
use crate::stores::servers::LocalListener;

/// The size of a value whose write the proxies recognize, even if the value is compressed to half its size.
pub(super) const LARGE_VALUE_BYTES: u32 = 8192;
const LARGE_REQUEST_BYTES: usize = LARGE_VALUE_BYTES as usize / 2;

/// The fault that the proxy injects into the reply to a large write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyFault {
    /// The proxy closes the connection instead of forwarding the reply.
    Disconnect,
    /// The proxy holds the reply until the faults are cleared.
    Delay,
}

/// The faults and counters of all proxies.
#[derive(Debug, Default)]
pub(super) struct ProxyState {
    /// The nodes whose replies are held.
    pub(super) held: BTreeSet<String>,
    /// The fault for the next large write.
    pub(super) reply_fault: Option<ReplyFault>,
    /// Whether `reply_fault` has been injected.
    pub(super) is_injected: bool,
    /// Whether another large write followed the injection.
    pub(super) is_resent: bool,
}

/// Starts a proxy in front of `node`, and replaces the node's address with that of the proxy.
pub(super) async fn intercept(
    node: &mut NodeAddress,
    state: watch::Sender<ProxyState>,
) -> io::Result<LocalListener> {
    let target = Arc::new(node.clone());
    let listener =
        LocalListener::start(move |adapter| forward(adapter, target.clone(), state.clone())).await?;
    node.address = listener.address.to_string();
    Ok(listener)
}

async fn forward(
    mut adapter: TcpStream,
    node: Arc<NodeAddress>,
    state: watch::Sender<ProxyState>,
) -> io::Result<()> {
    let mut store = TcpStream::connect(&node.address).await?;
    adapter.set_nodelay(true)?;
    store.set_nodelay(true)?;
    let mut changes = state.subscribe();
    let mut request = Vec::new();
    let mut replies = Vec::new();
    // The number of bytes that the adapter has sent since the store's last reply.
    let mut request_bytes = 0;
    let mut is_delayed = false;
    let mut is_store_open = true;
    while is_store_open || !replies.is_empty() {
        tokio::select! {
            biased;
            _ = changes.changed() => is_delayed &= state.borrow().reply_fault.is_some(),
            len = adapter.read_buf(&mut request) => {
                if len? == 0 {
                    break;
                }
                request_bytes += request.len();
                if request_bytes >= LARGE_REQUEST_BYTES {
                    state.send_modify(|state| state.is_resent |= state.is_injected);
                }
                store.write_all(&request).await?;
                request.clear();
            }
            len = store.read_buf(&mut replies), if is_store_open => {
                is_store_open = len? > 0;
                let is_large = std::mem::take(&mut request_bytes) >= LARGE_REQUEST_BYTES;
                match is_large.then(|| take_fault(&state)).flatten() {
                    Some(ReplyFault::Disconnect) => break,
                    Some(ReplyFault::Delay) => is_delayed = true,
                    None => {}
                }
            }
        }
        if !is_delayed && !state.borrow().held.contains(&node.name) {
            adapter.write_all(&replies).await?;
            replies.clear();
        }
    }
    Ok(())
}

/// Returns the pending fault, and marks that fault as injected.
fn take_fault(state: &watch::Sender<ProxyState>) -> Option<ReplyFault> {
    let mut fault = None;
    state.send_modify(|state| {
        fault = state.reply_fault.filter(|_| !state.is_injected);
        state.is_injected |= fault.is_some();
    });
    fault
}
