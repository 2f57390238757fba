//! One exchange over one tree, from either side, on a stream of its own: finds the differing positions by tree, swaps
//! the states there in both directions. If it was whole, both sides take in the other's clock as it stood at the start:
//! if there was no difference, or if it had no cut and went over all positions.
//!
//! What is handed over and what is made of it is `chinwag_storage::Swap`'s; here it is carried. Refuses to know where the
//! frames come from, and who else there is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::chain::Fence;
use chinwag_merkle::{self as merkle, Action, Cut, Exchange, Input, TreeId, TreeKey};
use chinwag_protocol::codec::{self, DecodeError};
use chinwag_protocol::frame::{Closed, FrameError, FrameSender};
use chinwag_storage::{
    Causal, Change, CommitError, Merged, Outset, ReadError, StatePage, Store, StoreKey, Swap, SwapError,
};

use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Counts;
use super::anti_entropy::EXCHANGES_AT_ONCE;
use super::budget::Budget;
use super::crowd::Crowd;
use super::log::{self, RepairLog};
use super::page;
use super::stream::{Frames, Stream};
use crate::ambient::Ambient;
use crate::cluster::AskError;
use crate::cluster::wire::ExchangeFrame;
use crate::replica::Replica;
use crate::witness::Source;

/// Keys swapped at once: requests wait for no more.
pub(super) const SWAP_KEYS: usize = 32;

/// An exchange broke off. What it had repaired stays repaired; no clock was taken in. The next round tries again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("the member is in another exchange")]
    Busy,
    #[error("this member still reads what it holds of the partition")]
    Unsure,
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Closed(#[from] Closed),
    #[error("the stream ended early")]
    Ended,
    #[error("no answer in time")]
    Timeout,
    #[error("a key's siblings take {0} bytes, more than a message may be long: reconcile them")]
    TooLong(usize),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("what came is no page of keys")]
    NoPage,
    #[error("the member said something out of turn")]
    OutOfTurn,
    #[error(transparent)]
    Tree(#[from] chinwag_merkle::ExchangeError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Swap(#[from] SwapError),
    #[error(transparent)]
    Commit(#[from] CommitError),
}

impl ExchangeError {
    /// Whether what came was no exchange: whoever sent it loses the connection.
    pub(super) fn is_garbage(&self) -> bool {
        matches!(self, Self::Decode(_) | Self::NoPage | Self::Frame(FrameError::TooLong(_)))
    }
}

/// What an exchange did.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Swapped {
    /// Whether there was no difference.
    pub(crate) clean: bool,
    /// Whether each side now has all that the other had at the cut.
    pub(crate) is_whole: bool,
    /// Bytes of all frames, in both directions.
    pub(crate) bytes: u64,
    /// Turns of both sides.
    pub(crate) round_trips: u64,
    /// Key states that went to the other side.
    pub(crate) sent: u64,
    /// Key states from the other side, of which this one learned something.
    pub(crate) received: u64,
    /// Where the next exchange over the tree is to go on: one exchange swaps a bounded number.
    pub(crate) resume: Option<u128>,
}

impl Swapped {
    /// Adds what another exchange took.
    pub(crate) const fn add(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.round_trips += other.round_trips;
        self.sent += other.sent;
        self.received += other.received;
    }
}

/// What all exchanges of this member work on, those it opens and those it serves.
#[derive(Debug)]
pub(super) struct Exchanges {
    pub(super) tree_key: TreeKey,
    /// What they changed here.
    pub(super) log: RepairLog,
    me: NodeId,
    pub(super) ambient: Arc<Ambient>,
    replica: Arc<Replica>,
    pub(super) store: Arc<Store>,
    counts: Arc<Counts>,
    pub(super) budget: Budget,
    /// As many are served as one round of another member opens.
    serving: Semaphore,
    /// The trees that are getting their first copy.
    first_copies: Mutex<BTreeSet<TreeId>>,
}

/// As long as it is held no other exchange over the tree begins: each owner would send all of it.
pub(super) struct FirstCopy<'a>(&'a Exchanges, TreeId);

impl Drop for FirstCopy<'_> {
    fn drop(&mut self) {
        self.0.first_copies.lock().remove(&self.1);
    }
}

/// An exchange that this member is about to open: its replica as it stood at a cut.
pub(super) struct Opening {
    from: NodeId,
    tree: TreeId,
    cut: Cut,
    outset: Outset,
}

impl Opening {
    /// The first frame's body.
    pub(super) fn message(&self, fence: Fence) -> Bytes {
        let &Self { from, tree, cut, ref outset } = self;
        let (clock, young) = (outset.clock.clone(), outset.young.clone());
        codec::encode(&ExchangeFrame::Open { from, tree, fence, cut, clock, young })
    }
}

impl Exchanges {
    pub(super) fn new(
        me: NodeId,
        ambient: Arc<Ambient>,
        replica: Arc<Replica>,
        store: Arc<Store>,
        counts: Arc<Counts>,
        tree_key: TreeKey,
        bytes_per_second: u64,
    ) -> Self {
        let (log, budget) = (RepairLog::default(), Budget::new(bytes_per_second, ambient.demand.clone()));
        let serving = Semaphore::new(EXCHANGES_AT_ONCE);
        Self {
            tree_key,
            log,
            me,
            ambient,
            replica,
            store,
            counts,
            budget,
            serving,
            first_copies: Mutex::default(),
        }
    }

    /// Lets an exchange over a tree begin, unless it is getting its first copy in another.
    pub(super) fn enter(&self, tree: TreeId) -> Result<Option<FirstCopy<'_>>, ExchangeError> {
        let mut first_copies = self.first_copies.lock();
        if first_copies.contains(&tree) {
            return Err(ExchangeError::Busy);
        }
        let is_first = self.store.filled(tree).is_none() && self.store.keys_in(tree) == 0;
        Ok((is_first && first_copies.insert(tree)).then(|| FirstCopy(self, tree)))
    }

    /// Makes ready to open an exchange over a tree as of a cut.
    pub(super) async fn open(&self, tree: TreeId, cut: Cut) -> Result<Opening, ExchangeError> {
        Ok(Opening { from: self.me, tree, cut, outset: self.outset(tree, cut).await? })
    }

    /// Runs an exchange from `start` on that was opened over these frames. `hear` is told what the partner has seen of the tree.
    pub(super) async fn initiate(
        &self,
        partner: NodeId,
        opening: Opening,
        frames: Frames,
        writer: FrameSender,
        start: Option<u128>,
        hear: impl FnOnce(&Causal) + Send,
    ) -> Result<Swapped, ExchangeError> {
        let Opening { tree, cut, outset, .. } = opening;
        let mut stream = Stream::new(&self.budget, frames, writer);
        let (clock, young) = match stream.next().await? {
            ExchangeFrame::Accepted { clock, young } => (clock, young),
            ExchangeFrame::Busy => return Err(ExchangeError::Busy),
            _ => return Err(ExchangeError::OutOfTurn),
        };
        hear(&clock);
        let swap = Swap::new(&outset, clock, young);
        let salt = self.ambient.draw(|rng| rng.random());
        let (exchange, first) = Exchange::initiate(tree, outset.tree, self.tree_key.id(), salt, start);
        let mut exchange = exchange.exact(cut == Cut::NONE);
        let mut side = Side::new(self, (partner, tree), cut, stream, swap);
        let mut steps = Steps::new(Held::Tree(tree, cut), true, first);
        steps.carry_through(&mut side, &mut exchange).await?;
        if !steps.is_clean() {
            match steps.bulk {
                Some(merkle::Side::Here) => side.offer_everything().await?,
                Some(merkle::Side::There) => {}
                None => side.offer(&steps.own).await?,
            }
            let everything = steps.bulk == Some(merkle::Side::There);
            side.stream.send(&ExchangeFrame::Over { everything }).await?;
            side.take_offers().await?;
        }
        let resume = steps.over.filter(|_| steps.bulk.is_none()).and_then(|done| done.resume);
        let clean = steps.is_clean();
        let is_whole =
            clean || cut == Cut::NONE && start.is_none() && resume.is_none() && steps.bulk.is_none();
        side.swap.check(&self.store)?;
        side.stream.send(&ExchangeFrame::Complete { is_whole }).await?;
        let ExchangeFrame::Complete { .. } = side.stream.next().await? else {
            return Err(ExchangeError::OutOfTurn);
        };
        side.swap.conclude(&self.store, is_whole)?.await?;
        let Stream { bytes, turns, .. } = side.stream;
        Ok(Swapped { resume, bytes, round_trips: turns.div_ceil(2), clean, is_whole, ..side.swapped })
    }

    /// This replica as it stood at a cut, once it is durable: others act upon what they are told of it.
    async fn outset(&self, tree: TreeId, cut: Cut) -> Result<Outset, ExchangeError> {
        let outset = self.store.outset(tree, cut).ok_or(ExchangeError::Unsure)?;
        self.store.barrier().await?;
        Ok(outset)
    }

    /// Serves an exchange that another member opened. `hear` is told what that member has seen of which tree, and
    /// says whether the two go by the same owners.
    pub(super) async fn respond(
        &self,
        opening: &Bytes,
        frames: Frames,
        writer: FrameSender,
        hear: impl FnOnce(TreeId, Fence, NodeId, &Causal) -> bool + Send,
    ) -> Result<(), ExchangeError> {
        let ExchangeFrame::Open { from, tree, fence, cut, clock, young } = codec::decode(opening)? else {
            return Err(ExchangeError::OutOfTurn);
        };
        let mut stream = Stream::new(&self.budget, frames, writer);
        if !hear(tree, fence, from, &clock) {
            return Err(AskError::OtherEpoch.into());
        }
        let (Ok(_turn), Ok(_first)) = (self.serving.try_acquire(), self.enter(tree)) else {
            return stream.send(&ExchangeFrame::Busy).await;
        };
        let outset = self.outset(tree, cut).await?;
        let accepted = ExchangeFrame::Accepted { clock: outset.clock.clone(), young: outset.young.clone() };
        stream.send(&accepted).await?;

        let swap = Swap::new(&outset, clock, young);
        let mut exchange = Exchange::respond(tree, outset.tree, self.tree_key.id()).exact(cut == Cut::NONE);
        let mut side = Side::new(self, (from, tree), cut, stream, swap);
        let mut steps = Steps::new(Held::Tree(tree, cut), false, Vec::new());
        loop {
            match side.stream.next().await? {
                ExchangeFrame::Tree(message) => {
                    steps.todo.extend(exchange.on(Input::Message(message))?);
                    steps.carry_out(&mut side, &mut exchange).await?;
                }
                ExchangeFrame::States(states) => drop(side.take_in(&states).await?),
                ExchangeFrame::Offered => side.answer().await?,
                ExchangeFrame::Place(position) => side.answer_crowd(position).await?,
                ExchangeFrame::Over { everything } => {
                    if everything {
                        side.offer_everything().await?;
                    } else {
                        side.offer(&steps.own).await?;
                    }
                    side.stream.send(&ExchangeFrame::Over { everything: false }).await?;
                }
                ExchangeFrame::Complete { is_whole } => {
                    side.swap.conclude(&self.store, is_whole)?.await?;
                    return side.stream.send(&ExchangeFrame::Complete { is_whole }).await;
                }
                ExchangeFrame::Open { .. }
                | ExchangeFrame::Accepted { .. }
                | ExchangeFrame::Busy
                | ExchangeFrame::Gone(_)
                | ExchangeFrame::Answered => return Err(ExchangeError::OutOfTurn),
            }
        }
    }
}

/// What an exchange of trees is about.
#[derive(Debug)]
pub(super) enum Held<'a> {
    /// A tree, as of a cut.
    Tree(TreeId, Cut),
    /// The keys at one position.
    Crowd(&'a Crowd),
}

/// What the tree exchange asked for and found.
#[derive(Debug)]
pub(super) struct Steps<'a> {
    held: Held<'a>,
    todo: VecDeque<Action>,
    /// Where this side holds what the other does not hold alike.
    pub(super) own: Vec<u128>,
    /// Whether this side decides how to go on.
    leads: bool,
    /// Who is to hand over everything instead, if the other side lacks most of it.
    bulk: Option<merkle::Side>,
    over: Option<merkle::Done>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(held: Held<'a>, leads: bool, first: Vec<Action>) -> Self {
        Self { held, todo: first.into(), own: Vec::new(), leads, bulk: None, over: None }
    }

    /// Takes turns with the other side until there is nothing more to find out.
    pub(super) async fn carry_through(
        &mut self,
        side: &mut Side<'_>,
        exchange: &mut Exchange,
    ) -> Result<(), ExchangeError> {
        while !self.carry_out(side, exchange).await? {
            let ExchangeFrame::Tree(message) = side.stream.next().await? else {
                return Err(ExchangeError::OutOfTurn);
            };
            self.todo.extend(exchange.on(Input::Message(message))?);
        }
        Ok(())
    }

    /// Does what is asked until the other side's turn; true once there is nothing more to find out.
    async fn carry_out(
        &mut self,
        side: &mut Side<'_>,
        exchange: &mut Exchange,
    ) -> Result<bool, ExchangeError> {
        let store = &side.here.store;
        while let Some(action) = self.todo.pop_front() {
            match action {
                Action::Send(message) => {
                    side.swap.check(store)?;
                    side.stream.send(&ExchangeFrame::Tree(message)).await?;
                }
                Action::Scan(interval) => {
                    let entries = match self.held {
                        Held::Tree(tree, cut) => store.entries(tree, interval, cut)?,
                        Held::Crowd(crowd) => crowd.entries(interval),
                    };
                    self.todo.extend(exchange.on(Input::Scanned { interval, entries })?);
                    // Requests go first, but the other side waits for all scans of a step.
                    yield_now().await;
                }
                Action::Bulk(which) if self.leads => {
                    self.bulk = Some(which);
                    return Ok(true);
                }
                Action::Bulk(_) => {}
                Action::Differ(positions) => self.own.extend(positions),
                Action::Done(done) => self.over = Some(done),
            }
        }
        Ok(self.over.is_some())
    }

    /// Whether both trees were equal at the cut.
    fn is_clean(&self) -> bool {
        self.over.is_some_and(|done| done.clean)
    }
}

/// One side of the swap and what it is carried over.
pub(super) struct Side<'a> {
    pub(super) here: &'a Exchanges,
    /// The other side, and the tree the exchange is over.
    pub(super) of: (NodeId, TreeId),
    /// Whether no difference may be missed: in the background the next round finds it.
    pub(super) is_exact: bool,
    pub(super) stream: Stream<'a>,
    swap: Swap,
    /// The keys that differ, of each position whose keys were compared one by one.
    pub(super) compared: BTreeMap<u128, Vec<StoreKey>>,
    swapped: Swapped,
    logged: log::Logged,
}

impl<'a> Side<'a> {
    fn new(here: &'a Exchanges, of: (NodeId, TreeId), cut: Cut, stream: Stream<'a>, swap: Swap) -> Self {
        let (swapped, logged) = (Swapped::default(), log::Logged::default());
        Self {
            here,
            of,
            is_exact: cut == Cut::NONE,
            stream,
            swap,
            compared: BTreeMap::new(),
            swapped,
            logged,
        }
    }

    /// Hands over all that this side holds at `positions`, a page at a time, and takes in what becomes of it. Where many
    /// keys share one, those that differ are found first.
    async fn offer(&mut self, positions: &[u128]) -> Result<(), ExchangeError> {
        let (crowded, positions): (Vec<u128>, Vec<u128>) =
            positions.iter().partition(|position| self.is_crowded(**position));
        for position in crowded {
            let keys = match self.compared.remove(&position) {
                Some(keys) => keys,
                None => self.compare_crowd(position).await?,
            };
            self.offer_keys(keys).await?;
        }
        for positions in positions.chunks(SWAP_KEYS) {
            let mut after = None;
            loop {
                let began = Instant::now();
                let page = self.swap.offer(&self.here.store, positions, after.as_ref(), SWAP_KEYS)?;
                after = self.offer_page(page, began).await?;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Hands over what this side holds of some keys.
    async fn offer_keys(&mut self, keys: Vec<StoreKey>) -> Result<(), ExchangeError> {
        let mut keys = keys.into_iter();
        while keys.len() > 0 {
            let began = Instant::now();
            let page = self.swap.offer_keys(&self.here.store, &mut keys, SWAP_KEYS)?;
            self.offer_page(page, began).await?;
        }
        Ok(())
    }

    /// Hands over all that this side holds.
    async fn offer_everything(&mut self) -> Result<(), ExchangeError> {
        let mut after = None;
        loop {
            let began = Instant::now();
            let page = self.swap.offer_all(&self.here.store, after.as_ref(), SWAP_KEYS)?;
            after = self.offer_page(page, began).await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Hands over a page whose reading began then.
    async fn offer_page(
        &mut self,
        page: StatePage,
        began: Instant,
    ) -> Result<Option<StoreKey>, ExchangeError> {
        self.here.budget.worked(began).await;
        if !page.states.is_empty() {
            self.swapped.sent += page.states.len() as u64;
            self.stream.send_states(page.states).await?;
            self.stream.send(&ExchangeFrame::Offered).await?;
            self.take_answer().await?;
        }
        Ok(page.next)
    }

    async fn take_answer(&mut self) -> Result<(), ExchangeError> {
        loop {
            match self.stream.next().await? {
                ExchangeFrame::States(states) => self.swapped.received += self.take_in(&states).await?,
                ExchangeFrame::Gone(keys) => self.swapped.received += self.let_go(&keys)?,
                ExchangeFrame::Answered => return Ok(()),
                _ => return Err(ExchangeError::OutOfTurn),
            }
        }
    }

    /// Takes in what the other side offers, until that is all.
    async fn take_offers(&mut self) -> Result<(), ExchangeError> {
        loop {
            match self.stream.next().await? {
                ExchangeFrame::States(states) => self.swapped.received += self.take_in(&states).await?,
                ExchangeFrame::Offered => self.answer().await?,
                ExchangeFrame::Place(position) => self.answer_crowd(position).await?,
                ExchangeFrame::Over { .. } => return Ok(()),
                _ => return Err(ExchangeError::OutOfTurn),
            }
        }
    }

    /// Answers what this side does not hold as the other offered it.
    async fn answer(&mut self) -> Result<(), ExchangeError> {
        loop {
            let began = Instant::now();
            let Some(answer) = self.swap.answer(&self.here.store, SWAP_KEYS)? else { break };
            self.here.budget.worked(began).await;
            self.swapped.sent += answer.states.len() as u64;
            self.stream.send_states(answer.states).await?;
            if !answer.gone.is_empty() {
                self.stream.send(&ExchangeFrame::Gone(answer.gone)).await?;
            }
        }
        self.stream.send(&ExchangeFrame::Answered).await
    }

    /// Merges another replica's states; returns how many changed what is held here.
    async fn take_in(&mut self, states: &[u8]) -> Result<u64, ExchangeError> {
        let (began, mut changed) = (Instant::now(), 0);
        for (key, state) in page::unpack(states)? {
            // Of a bucket that this member has yet to hear of.
            if self.here.store.tree_of(&key) != self.of.1 {
                return Err(AskError::OtherEpoch.into());
            }
            let merge = || self.swap.accept(&self.here.store, key.clone(), &state);
            let merged = self.here.ambient.clocks.merge_surely(merge).await?;
            self.here.replica.took_in(&key, &merged, Source::Exchange);
            changed += self.count(&merged);
        }
        self.here.budget.worked(began).await;
        Ok(changed)
    }

    /// Drops what the other side has seen the end of; returns of how many keys something was.
    fn let_go(&mut self, keys: &[StoreKey]) -> Result<u64, ExchangeError> {
        let mut changed = 0;
        for key in keys {
            let merged = self.swap.gone(&self.here.store, key)?;
            changed += self.count(&merged);
        }
        Ok(changed)
    }

    /// Counts what became of one key. One whose tombstone the other side has removed already is not repaired, it is
    /// done with.
    fn count(&mut self, merged: &Merged) -> u64 {
        let (partner, tree) = self.of;
        let counts = &self.here.counts;
        match merged.change {
            Change::None | Change::Past => {}
            Change::Tidied => counts.tombstones_purged.increment(),
            Change::Versions => {
                counts.keys_repaired.increment();
                self.here.log.note(&mut self.logged, partner, tree);
            }
        }
        u64::from(merged.change != Change::None)
    }
}

#[cfg(test)]
mod tests;
