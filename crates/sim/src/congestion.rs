//! Congestion control whose initial window a testbed can raise, so that a new connection behaves like an old one.

use std::sync::Arc;

use chinwag_node::CongestionControl;
use parking_lot::Mutex;
use quinn::congestion::{Controller, ControllerFactory, CubicConfig};

/// Creates QUIC's default controller, with a window of at least `bytes`.
#[derive(Debug, Default)]
pub(crate) struct InitialWindow {
    pub(crate) bytes: Mutex<u64>,
}

impl CongestionControl for InitialWindow {}

impl ControllerFactory for InitialWindow {
    fn build(self: Arc<Self>, now: std::time::Instant, mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        let default_bytes = Arc::new(config.clone()).build(now, mtu).initial_window();
        config.initial_window(default_bytes.max(*self.bytes.lock()));
        Arc::new(config).build(now, mtu)
    }
}
