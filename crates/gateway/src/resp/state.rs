//! The state that all RESP connections of a gateway share.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::cursors::CursorTable;
use super::databases::DatabaseCache;

#[derive(Debug, Default)]
pub(crate) struct RespState {
    pub(super) databases: DatabaseCache,
    pub(super) cursors: Mutex<CursorTable>,
    /// The number of connections so far, from which `CLIENT ID` is derived.
    pub(super) accepted: AtomicU64,
}
