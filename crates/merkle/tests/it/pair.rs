//! A test driver for exchanges: delivers the messages between two replicas, and runs the requested scans.

use std::collections::{BTreeSet, VecDeque};

use chinwag_merkle::{
    EntryHash, ExchangeError, MerkleAction, MerkleDiffResult, MerkleEvent, MerkleExchange, MerkleMessage,
    PrefixInterval, ReplicaGroup, TreeEntry, TreeKey, TreeKeyId, TreeSnapshot, entry_hash,
};

pub(crate) const TREE: ReplicaGroup = ReplicaGroup { partition: 5, class: 3 };

/// A small seeded generator (splitmix64) for test data, with the same output on every platform.
#[derive(Clone)]
pub(crate) struct SplitMix(pub(crate) u64);

impl SplitMix {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn position(&mut self) -> u128 {
        u128::from(self.next()) << 64 | u128::from(self.next())
    }
}

pub(crate) fn key_id() -> TreeKeyId {
    tree_key().id()
}

pub(crate) fn tree_key() -> TreeKey {
    TreeKey::new(*b"a key for trials")
}

/// Returns the entry hash of a test record whose key and contents are the bytes of the two numbers.
pub(crate) fn entry_hash_of(key: u64, record: u64) -> EntryHash {
    entry_hash(&tree_key(), &key.to_le_bytes(), &record.to_le_bytes())
}

/// The replica operations that an exchange needs.
pub(crate) trait ExchangeSource {
    fn snapshot(&self) -> TreeSnapshot;
    fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry>;
}

/// The outcome of an exchange on one side.
#[derive(Debug)]
pub(crate) struct SideOutcome {
    /// This side's positions that are missing or different on the other side.
    pub(crate) found: Vec<u128>,
    pub(crate) done: MerkleDiffResult,
}

/// The outcome of an exchange on both sides.
#[derive(Debug)]
pub(crate) struct PairOutcome {
    pub(crate) initiator: SideOutcome,
    pub(crate) responder: SideOutcome,
    /// Encoded length of each message, in order.
    pub(crate) bytes: Vec<usize>,
}

impl PairOutcome {
    /// Returns the differing positions that either side found.
    pub(crate) fn positions(&self) -> BTreeSet<u128> {
        self.initiator.found.iter().chain(&self.responder.found).copied().collect()
    }

    pub(crate) fn keys_scanned(&self) -> u64 {
        self.initiator.done.stats.keys_scanned + self.responder.done.stats.keys_scanned
    }
}

/// Drives one side of an exchange.
pub(crate) struct ExchangeDriver<'a, H> {
    source: &'a H,
    pub(crate) exchange: MerkleExchange,
    scanned: BTreeSet<PrefixInterval>,
    pub(crate) found: Option<Vec<u128>>,
    pub(crate) done: Option<MerkleDiffResult>,
}

impl<'a, H: ExchangeSource> ExchangeDriver<'a, H> {
    pub(crate) fn initiate(source: &'a H, salt: u64, start: Option<u128>) -> (Self, Vec<MerkleMessage>) {
        let (exchange, actions) = MerkleExchange::initiate(TREE, source.snapshot(), key_id(), salt, start);
        let mut driver = Self::new(source, exchange);
        let messages = driver.execute(actions).expect("nothing is wrong with the first action");
        (driver, messages)
    }

    pub(crate) fn respond(source: &'a H) -> Self {
        Self::new(source, MerkleExchange::respond(TREE, source.snapshot(), key_id()))
    }

    const fn new(source: &'a H, exchange: MerkleExchange) -> Self {
        Self { source, exchange, scanned: BTreeSet::new(), found: None, done: None }
    }

    /// Handles a message, executes all resulting actions except sends, and returns the messages to send.
    pub(crate) fn handle_message(
        &mut self,
        message: MerkleMessage,
    ) -> Result<Vec<MerkleMessage>, ExchangeError> {
        let actions = self.exchange.handle_event(MerkleEvent::Message(message))?;
        self.execute(actions)
    }

    fn execute(&mut self, actions: Vec<MerkleAction>) -> Result<Vec<MerkleMessage>, ExchangeError> {
        let mut messages = Vec::new();
        let mut pending = VecDeque::from(actions);
        while let Some(action) = pending.pop_front() {
            match action {
                MerkleAction::Send(message) => messages.push(message),
                MerkleAction::Scan(interval) => {
                    assert!(self.scanned.insert(interval), "{interval:?} is scanned twice");
                    let entries = self.source.scan(interval);
                    pending.extend(self.exchange.handle_event(MerkleEvent::Scanned { interval, entries })?);
                }
                MerkleAction::Differences(found) => {
                    assert_eq!(self.found.replace(found), None, "differences come once")
                }
                MerkleAction::Done(done) => {
                    assert_eq!(self.done.replace(done), None, "an exchange ends once")
                }
            }
        }
        Ok(messages)
    }

    fn into_outcome(self) -> SideOutcome {
        let done = self.done.expect("the exchange came to an end");
        SideOutcome { found: self.found.unwrap_or_default(), done }
    }
}

/// Runs one exchange to completion, encoding and decoding every message.
pub(crate) fn exchange<H: ExchangeSource>(
    initiator: &H,
    responder: &H,
    salt: u64,
    start: Option<u128>,
) -> PairOutcome {
    let (mut local, mut outgoing) = ExchangeDriver::initiate(initiator, salt, start);
    let mut remote = ExchangeDriver::respond(responder);
    let mut bytes = Vec::new();
    while let Some(message) = outgoing.pop() {
        assert!(outgoing.is_empty(), "sides take turns");
        let encoded = message.encode();
        let message = MerkleMessage::decode(&encoded).expect("what was encoded decodes");
        let driver = if bytes.len() % 2 == 0 { &mut remote } else { &mut local };
        bytes.push(encoded.len());
        outgoing = driver.handle_message(message).expect("nothing goes wrong between the two");
    }
    PairOutcome { initiator: local.into_outcome(), responder: remote.into_outcome(), bytes }
}
