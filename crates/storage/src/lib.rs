//! What one member of a chinwag cluster holds, and the rules by which it changes.
//!
//! A [`Store`] is a member's replica. It keeps a [`KeyState`] for every key: concurrent versions, each with a [`Dot`] of
//! its own, and the causal past they replaced. Writes that a replica coordinates are `put`; what other replicas know is
//! `merge`d, in any order and any number of times. Around the key states it keeps what anti-entropy needs: a hash tree and
//! a clock for the keys of each partition and N, and hints for absent members. It rests on an [`Engine`], of which there are two:
//! [`MemoryEngine`] for staleness experiments and [`DiskEngine`] for everything else. [`SimulatedDisk`] runs the latter under
//! injected disk faults.
//!
//! ```
//! use chinwag_storage::{BucketId, DotSet, Content, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey};
//! use std::sync::Arc;
//!
//! let open = |seed| {
//!     let options = StoreOptions::new(TreeKey::new([7; 16]), seed, 1_700_000_000);
//!     Store::open(Arc::new(MemoryEngine::new()), &options)
//! };
//! let (here, there) = (open(1)?, open(2)?);
//! let key = StoreKey::new(BucketId::DEFAULT, 99, "cart");
//! let says = |text: &'static str| Content::Value(text.into());
//!
//! // Two clients write, neither having seen the other.
//! let milk = here.put(&key, &DotSet::default(), says("milk"), 0)?;
//! let eggs = there.put(&key, &DotSet::default(), says("eggs"), 0)?;
//! milk.commit.wait()?; // durable: only now may anyone be told
//!
//! // Replicas pass on whole states. Nothing is lost: the values are siblings.
//! let both = here.merge(&key, &eggs.state)?.state;
//! assert_eq!(both.siblings().len(), 2);
//!
//! // A client that read both replaces both.
//! let merged = here.put(&key, both.context(), says("milk, eggs"), 0)?;
//! assert_eq!(merged.state.siblings().len(), 1);
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! Reading order: `version` (what a state is), `store::replica` (the rules), `engine` (the contract below), `format` (the
//! bytes).

mod version;

mod key;
mod memory;

mod store;

mod engine;

mod format;

mod backup;

pub use backup::{
    BackupCursor, BackupError, BackupPage, BackupRecord, BackupSummary, BackupWriter, RestoreError,
    backup_page, is_backed_up, restore_backup, verify_backup,
};
pub use chinwag_merkle::{TreeId, TreeKey};
pub use engine::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, DamagedRecords, DiskEngine, DiskOptions,
    Durability, Engine, EngineHealth, EngineOpenError, FileDamage, FileKind, IoFault, KeyRange, LossReport,
    LostRange, MemoryEngine, ReadError, RecordPage, SimulatedDisk, WalAppender, WriteBatch,
};
pub use format::RecordError;
pub use key::{BucketId, RegisterKey, StoreKey};
pub use store::{
    ChangeLogOffset, ChangeLogs, ColumnFamilySize, DroppedPage, ExchangeSnapshot, HintBacklog, IndexPage,
    InspectedRecord, Inspection, InspectionFault, KeyStateChange, LossRecovery, NodeGeneration,
    OfferResponse, PurgeResult, RegisterBatch, RegisterPage, RegisterStore, ScrubStats, StateExchange,
    StateExchangeError, StatePage, Store, StoreCounters, StoreHintError, StoreIdentity, StoreMergeResult,
    StoreOpenError, StoreOptions, StorePutResult, StoredHint, StoredLayout, VoteIntegrity, WriteError,
    inspect,
};
pub use version::{
    Actor, Content, ContextKey, ContextTokenError, Dependencies, Dot, DotSet, HlcSource, HlcTimestamp,
    KeyState, MergeReport, NewVersion, ReplicaClocks, SessionState, StateDelta, StoredSibling, WrittenAt,
};
