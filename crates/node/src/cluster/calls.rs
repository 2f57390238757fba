//! What this member asks of another, one function for each request. Owns what an answer means and why there was none;
//! refuses to choose whom to ask.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::chain::{Epoch, Fence, Slot};
use chinwag_merkle::{Cut, Roots, TreeId};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::{Refusal, Written};
use chinwag_storage::{Actor, BucketId, KeyState, StoreKey, TreeClocks};
use tokio::time::{Instant, timeout_at};

use super::Cluster;

use super::wire::{
    Clocks, Fetched, ForwardedPut, MemberRequest, MemberResponse, Scan, Scanned, Settings, Sizes,
};
use crate::clocks::Told;
use crate::transport::data::{Asker, CONNECT_PATIENCE, LinkError};

/// A member is given up on after this long where no client waits with a patience of its own.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to another member has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// It never left; asking another member is safe.
    #[error("{0}")]
    NotSent(String),
    /// The other side is of another cluster, or this one is.
    #[error("{0}")]
    Refused(String),
    /// It may have been carried out.
    #[error("{0}")]
    NoAnswer(String),
    /// It arrived and could not be done.
    #[error("{0}")]
    Failed(String),
    /// It arrived and the member has no room for it: it changed nothing, and the member takes no writes for a while.
    #[error("{0}")]
    NoSpace(String),
    /// The member went by other owners, and nothing counts.
    #[error("the members do not agree on the ring yet")]
    OtherEpoch,
}

impl AskError {
    pub(crate) fn is_not_sent(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Refused(_))
    }

    /// Why `response` is not what was asked for.
    pub(crate) fn instead(response: MemberResponse) -> Self {
        match response {
            MemberResponse::Failed(reason) => Self::Failed(reason),
            MemberResponse::NoSpace(reason) => Self::NoSpace(reason),
            MemberResponse::OtherEpoch => Self::OtherEpoch,
            MemberResponse::State(_)
            | MemberResponse::Incomplete(_)
            | MemberResponse::Greeted { .. }
            | MemberResponse::Voted(_)
            | MemberResponse::Sizes(_)
            | MemberResponse::NeedsAll
            | MemberResponse::Settings(_)
            | MemberResponse::Same
            | MemberResponse::Vouched(..)
            | MemberResponse::Clocks(_)
            | MemberResponse::Register { .. }
            | MemberResponse::Fetched(_)
            | MemberResponse::RolledBack(_)
            | MemberResponse::Staleness(_)
            | MemberResponse::Scanned(..)
            | MemberResponse::Stored
            | MemberResponse::Coordinated(_)
            | MemberResponse::Membership(_)
            | MemberResponse::Compared { .. }
            | MemberResponse::Earlier(_)
            | MemberResponse::Time(_) => Self::NoAnswer("the member answered another question".to_owned()),
        }
    }
}

impl From<LinkError> for AskError {
    fn from(error: LinkError) -> Self {
        let reason = error.to_string();
        match error {
            LinkError::NotSent { .. } => Self::NotSent(reason),
            LinkError::Refused { .. } => Self::Refused(reason),
            LinkError::NoAnswer { .. } => Self::NoAnswer(reason),
        }
    }
}

/// What a comparison of roots says.
#[derive(Debug)]
pub(crate) enum Compared {
    /// The trees that differ, and those of which the other cannot say what it held.
    Trees { differing: Vec<TreeId>, unsure: Vec<TreeId> },
    /// Writes of after this cut may still be on their way to the other: ask again as of it.
    Earlier(Cut),
}

/// Is told the answers to requests that no task waits for.
pub(crate) trait Hearer: Send + Sync {
    /// What came of the request with this tag.
    fn heard(&self, tag: u64, answer: Result<MemberResponse, AskError>);
}

/// Decodes answers for a hearer.
#[derive(Debug)]
struct Understanding(Weak<dyn Hearer>);

impl Asker for Understanding {
    fn answered(&self, tag: u64, answer: Result<Bytes, LinkError>) {
        let Some(hearer) = self.0.upgrade() else { return };
        hearer.heard(tag, answer.map_err(AskError::from).and_then(|answer| understand(&answer)));
    }
}

fn understand(answer: &[u8]) -> Result<MemberResponse, AskError> {
    codec::decode(answer).map_err(|error| {
        AskError::NoAnswer(format!("the member sent an answer that makes no sense: {error}"))
    })
}

impl Cluster {
    /// Names who is told the answers to what is [asked](Self::ask_at) without waiting; once, before anything is.
    pub(crate) fn answers_go_to(&self, hearer: Weak<dyn Hearer>) {
        self.links.ask_for(Arc::new(Understanding(hearer)));
    }

    /// Sends an encoded [`MemberRequest`] to the member at `address`. The hearer is told the answer, or nothing if that takes longer
    /// than `until`.
    pub(crate) fn ask_at(&self, address: SocketAddr, tag: u64, until: Instant, request: &Bytes) {
        self.calls.increment();
        self.links.ask(address, tag, until, request);
    }

    /// Hands a state to another member and waits until it is stored there.
    pub(crate) async fn write(
        &self,
        owner: NodeId,
        fence: Fence,
        key: StoreKey,
        state: &Arc<KeyState>,
    ) -> Result<(), AskError> {
        let request = MemberRequest::Write { key, fence, state: state.clone(), hint_for: None, trace: None };
        match self.ask_for_room(owner, &request).await? {
            MemberResponse::Stored => Ok(()),
            other => Err(AskError::instead(other)),
        }
    }

    /// Lets another member, which is a replica of the key, coordinate a put.
    pub(crate) async fn coordinate(
        &self,
        member: NodeId,
        fence: Fence,
        put: ForwardedPut,
    ) -> Result<Result<Written, Refusal>, AskError> {
        match self.ask_for_room(member, &MemberRequest::Coordinate(put, fence)).await? {
            MemberResponse::Coordinated(outcome) => Ok(outcome),
            other => Err(AskError::instead(other)),
        }
    }

    /// Whether a member that took no writes takes them now.
    pub(super) async fn admits(&self, member: NodeId) -> Result<(), AskError> {
        match self.ask(member, &MemberRequest::Admit).await? {
            MemberResponse::Stored => Ok(()),
            other => Err(AskError::instead(other)),
        }
    }

    /// Which trees differ from another member's.
    pub(crate) async fn compare(&self, member: NodeId, roots: Roots) -> Result<Compared, AskError> {
        let fence = self.view().configuration.version().fence();
        match self.ask(member, &MemberRequest::Compare { from: self.me, fence, roots }).await? {
            MemberResponse::Compared { differing, unsure } => Ok(Compared::Trees { differing, unsure }),
            MemberResponse::Earlier(cut) => Ok(Compared::Earlier(cut)),
            other => Err(AskError::instead(other)),
        }
    }

    /// How stale another member's answers were.
    pub(crate) async fn staleness(&self, member: NodeId) -> Result<Vec<StaleReads>, AskError> {
        match self.ask(member, &MemberRequest::Staleness).await? {
            MemberResponse::Staleness(reads) => Ok(reads),
            other => Err(AskError::instead(other)),
        }
    }

    /// What another member says of many keys, and of which partitions its copy is not complete.
    pub(crate) async fn scan(
        &self,
        member: NodeId,
        fence: Fence,
        bucket: String,
        scan: Scan,
    ) -> Result<(Scanned, Vec<u16>), AskError> {
        // It would not know the request, and hang up on all others that are under way.
        if self.view().runs(member, &["0.0.0"]) {
            return Err(AskError::NotSent("it runs 0.0.0, which neither lists nor watches".to_owned()));
        }
        match self.ask(member, &MemberRequest::Scan { member, fence, bucket, scan }).await? {
            MemberResponse::Scanned(scanned, incomplete) => Ok((*scanned, incomplete)),
            other => Err(AskError::instead(other)),
        }
    }

    /// Tells a member that has read this one's journal of a bucket that there is more. If it does not hear, it finds out later.
    pub(crate) async fn journal_grew(&self, reader: NodeId, bucket: BucketId) {
        timeout_at(Instant::now() + MEMBER_TIMEOUT, self.ask(reader, &MemberRequest::JournalGrew(bucket)))
            .await
            .ok();
    }

    /// Another node's settings.
    pub(crate) async fn settings(&self, member: NodeId) -> Result<Settings, AskError> {
        if self.view().runs(member, &["0.0.0", "0.1.0", "0.1.1"]) {
            return Err(AskError::NotSent("its version does not report settings".to_owned()));
        }
        match self.ask(member, &MemberRequest::Settings).await? {
            MemberResponse::Settings(settings) => Ok(settings),
            other => Err(AskError::instead(other)),
        }
    }

    /// Succeeds once another node has responded to a request that does not wait for its disk.
    pub(crate) async fn ping(&self, member: NodeId) -> Result<(), AskError> {
        self.ask_time(self.address(member)?).await.map(drop)
    }

    /// How much another member holds.
    pub(crate) async fn sizes(&self, member: NodeId) -> Result<Sizes, AskError> {
        match self.ask(member, &MemberRequest::Sizes).await? {
            MemberResponse::Sizes(sizes) => Ok(sizes),
            other => Err(AskError::instead(other)),
        }
    }

    /// What a member that goes by the configuration of `fence` has seen of some actors. It may be this one.
    pub(crate) async fn clocks(
        &self,
        member: NodeId,
        fence: Fence,
        actors: Vec<(TreeId, Actor)>,
    ) -> Result<Clocks, AskError> {
        let answer = if member == self.me {
            self.tell_clocks(fence, &actors).await
        } else {
            self.ask(member, &MemberRequest::Clocks { member, fence, actors }).await?
        };
        match answer {
            MemberResponse::Clocks(clocks) => Ok(clocks),
            other => Err(AskError::instead(other)),
        }
    }

    /// The answer to that, once it is durable.
    pub(crate) async fn tell_clocks(&self, fence: Fence, actors: &[(TreeId, Actor)]) -> MemberResponse {
        if fence != self.view().configuration.version().fence() {
            return MemberResponse::OtherEpoch;
        }
        let (seen, is_sure) = self.store.clocks_of(actors);
        let clocks = Clocks { seen, is_all: is_sure && self.store.backlogs().is_empty() };
        match self.store.barrier().await {
            Ok(()) => MemberResponse::Clocks(clocks),
            Err(error) => MemberResponse::Failed(error.to_string()),
        }
    }

    /// Tells another member what sessions are to wait for no more.
    pub(crate) async fn give_up(&self, member: NodeId, versions: TreeClocks, epoch: Epoch) {
        if let Err(error) = self.ask(member, &MemberRequest::GiveUp { versions, epoch }).await {
            tracing::warn!(%error, "a member was not told that a loss is accepted, and goes on reporting it");
        }
    }

    /// A page of what another member holds of a tree's registers.
    pub(crate) async fn fetch(
        &self,
        member: NodeId,
        tree: TreeId,
        fence: Fence,
        after: Option<Bytes>,
    ) -> Result<Fetched, AskError> {
        match self.ask(member, &MemberRequest::Fetch { member, tree, fence, after }).await? {
            MemberResponse::Fetched(fetched) => Ok(*fetched),
            other => Err(AskError::instead(other)),
        }
    }

    /// Tells a member, which may be this one, that an operator accepts what these slots have lost of their registers.
    pub(crate) async fn salvage(&self, member: NodeId, slots: &[Slot]) -> Result<(), AskError> {
        if member == self.me {
            self.accept_loss(slots);
            return Ok(());
        }
        self.ask(member, &MemberRequest::Salvage(slots.to_vec())).await.map(drop)
    }

    /// What time it is for the member at `address`.
    pub(super) async fn ask_time(&self, address: SocketAddr) -> Result<Told, AskError> {
        match self.call(address, &MemberRequest::Time).await? {
            MemberResponse::Time(told) => Ok(told),
            other => Err(AskError::instead(other)),
        }
    }

    /// One push/pull of the membership protocol, with whoever is at `address`.
    pub(super) async fn exchange_views(&self, address: SocketAddr, bytes: Bytes) -> Result<Bytes, AskError> {
        match self.call(address, &MemberRequest::Membership(bytes)).await? {
            MemberResponse::Membership(bytes) => Ok(bytes),
            other => Err(AskError::instead(other)),
        }
    }

    /// Opens a stream of its own to another member, for an exchange that begins with `opening`.
    pub(crate) async fn open_exchange(
        &self,
        member: NodeId,
        opening: Bytes,
    ) -> Result<(FrameReader, FrameSender), AskError> {
        Ok(self.links.open_exchange(self.address(member)?, opening).await?)
    }

    /// Whether there is a connection to another member by `deadline`, or before a client would lose its patience.
    pub(crate) async fn connects_by(&self, member: NodeId, deadline: Instant) -> bool {
        let Ok(address) = self.address(member) else { return false };
        let deadline = deadline.min(Instant::now() + CONNECT_PATIENCE);
        match timeout_at(deadline, self.links.ready(address)).await {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                tracing::debug!(%error, "no connection");
                false
            }
            Err(_elapsed) => false,
        }
    }

    fn address(&self, member: NodeId) -> Result<SocketAddr, AskError> {
        let address = self.view().address(member);
        address.ok_or_else(|| AskError::NotSent(format!("{member} has never been met")))
    }

    /// Asks a member for what takes room on its disk, and notes if it has none.
    async fn ask_for_room(
        &self,
        member: NodeId,
        request: &MemberRequest,
    ) -> Result<MemberResponse, AskError> {
        let answer = self.ask(member, request).await?;
        if let MemberResponse::NoSpace(reason) = &answer {
            self.note_full(member, reason);
        }
        Ok(answer)
    }

    /// Asks a member and waits as long as the connection lives; callers bound it. If the two go by different
    /// configurations, the one that is behind catches up, and it is asked once more.
    pub(super) async fn ask(
        &self,
        member: NodeId,
        request: &MemberRequest,
    ) -> Result<MemberResponse, AskError> {
        let address = self.address(member)?;
        let answer = self.call(address, request).await?;
        let has_caught_up = matches!(answer, MemberResponse::OtherEpoch) && self.catch_up(member).await;
        if has_caught_up { self.call(address, request).await } else { Ok(answer) }
    }

    pub(super) async fn call(
        &self,
        address: SocketAddr,
        request: &MemberRequest,
    ) -> Result<MemberResponse, AskError> {
        self.calls.increment();
        understand(&self.links.call(address, request).await?)
    }
}
