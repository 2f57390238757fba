//! The storage layer of a chinwag node: versioned keys, hints, Merkle trees and the storage engine.
//!
//! A [`Store`] is a node's local replica. It keeps a [`KeyState`] for every key: the concurrent versions
//! (siblings), each identified by a [`Dot`], and the causal context that they superseded. `put` applies a
//! write that this node coordinates. `merge` applies a state from another replica, in any order and any
//! number of times. For anti-entropy the store keeps a Merkle tree and a replica clock for each replica group
//! (a partition with one replication factor), and for hinted handoff it keeps hints for unreachable
//! primaries.
//!
//! The store writes to an [`Engine`]. [`DiskEngine`] is an LSM tree with a write-ahead log (WAL), and
//! [`MemoryEngine`] serves staleness experiments. [`SimulatedDisk`] runs the disk engine under injected disk
//! faults.
//!
//! ```
//! use chinwag_storage::{BucketId, DotSet, Content, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey};
//! use std::sync::Arc;
//!
//! let open = |seed| {
//!     let options = StoreOptions::new(TreeKey::new([7; 16]), seed, 1_700_000_000_000);
//!     Store::open(Arc::new(MemoryEngine::new()), &options)
//! };
//! let (here, there) = (open(1)?, open(2)?);
//! let key = StoreKey::new(BucketId::DEFAULT, 99, "cart");
//! let says = |text: &'static str| Content::Value(text.into());
//!
//! // Two clients write, neither having seen the other.
//! let milk = here.put(&key, &DotSet::default(), says("milk"), 0)?;
//! let eggs = there.put(&key, &DotSet::default(), says("eggs"), 0)?;
//! milk.commit.wait()?; // The write may be acknowledged only once it is durable.
//!
//! // Replicas exchange whole key states. Merging keeps both concurrent values as siblings.
//! let both = here.merge(&key, &eggs.state)?.state;
//! assert_eq!(both.siblings().len(), 2);
//!
//! // A client that read both replaces both.
//! let merged = here.put(&key, both.context(), says("milk, eggs"), 0)?;
//! assert_eq!(merged.state.siblings().len(), 1);
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! Reading order: `version` (key states and causality), `store::replica` (the write and merge rules),
//! `engine` (the storage contract), `format` (the on-disk encoding).
//!
//! This crate is internal to chinwag, and has no stable API.

mod version;

mod key;
mod memory;

mod store;

mod engine;

mod format;

pub use chinwag_merkle::{ReplicaGroup, TreeKey};
pub use engine::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, CorruptedRecords, CorruptionKind,
    DiskEngine, DiskOptions, DiskReader, Durability, Engine, EngineHealth, EngineInterceptor,
    EngineOpenError, EngineRead, EngineStatistics, ErasureStatus, FileKind, InterceptedEngine, IoFault,
    KeyRange, LossReport, LostRange, MemoryEngine, RESTORED_FILE, ReadError, ReadKind, RecordPage,
    ReplayedDirectory, ScanLimit, ScanPage, SimulatedDisk, SyncObserver, WalAppender, WriteBatch,
};
pub use format::RecordError;
pub use key::{BucketId, RegisterKey, StoreKey};
pub use store::{
    ArchiveScan, ArchivedChanges, BucketPurge, ChangeLogOffset, ChangeLogs, CheckpointCursor,
    ColumnFamilySize, DataSize, DroppedPage, EntryScan, ExchangeSnapshot, ExpiredPage, ExpiredVersions,
    HintBacklog, IncomingState, IndexPage, IndexedKey, InspectedRecord, Inspection, InspectionFault,
    KeyCounts, KeyStateChange, LossRecovery, MergedKey, NodeGeneration, OfferResponse, PartitionPage,
    PurgeResult, ReadAttempts, RegisterAbsence, RegisterBatch, RegisterPage, RegisterPresence, RegisterStore,
    ScrubStats, StateBytes, StateExchange, StateExchangeError, StatePage, Store, StoreCounters,
    StoreHintError, StoreIdentity, StoreMergeResult, StoreOpenError, StoreOptions, StorePutResult,
    StoreStatistics, StoredHint, StoredLayout, StoredSizes, VoteIntegrity, WriteError, inspect,
};
pub use version::{
    Actor, ClientContext, Content, ContextKey, ContextTokenError, Dependencies, Dot, DotSet, Element,
    EntryName, ExpiryChange, HlcSource, HlcTimestamp, KeyState, LifetimeId, LwwTime, MergeReport,
    NewSiblings, NewVersion, OmittedVersion, ReplicaClocks, SessionState, StateDelta, StoredSibling,
    TypedKey, WriteLineage, WrittenAt,
};
