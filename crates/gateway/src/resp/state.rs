//! The state that all RESP connections of a gateway share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::census::Census;
use super::cursors::CursorTable;
use super::databases::DatabaseCache;
use super::refusals::Refusals;
use crate::shared::state::GatewayState;

#[derive(Debug)]
pub(crate) struct RespState {
    pub(super) databases: DatabaseCache,
    pub(super) cursors: Mutex<CursorTable>,
    pub(super) census: Census,
    pub(super) refusals: Refusals,
    pub(super) started_at: Instant,
    /// The number of connections so far, from which `CLIENT ID` is derived.
    pub(super) accepted: AtomicU64,
    /// The number of keys that read commands have found, and have not found.
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
}

impl RespState {
    /// Creates the state, and starts its background tasks. The tasks are idle until a Redis client needs them.
    pub(crate) fn start(gateway: &Arc<GatewayState>) -> Arc<Self> {
        let state = Arc::new(Self {
            databases: DatabaseCache::default(),
            cursors: Mutex::default(),
            census: Census::default(),
            refusals: Refusals::default(),
            started_at: Instant::now(),
            accepted: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        });
        let (this, shared) = (state.clone(), gateway.clone());
        gateway.spawn(async move {
            let counting = this.census.run(&shared, &this.databases);
            let reporting = this.refusals.report(&shared.settings.client);
            tokio::join!(biased; counting, reporting);
        });
        state
    }
}
