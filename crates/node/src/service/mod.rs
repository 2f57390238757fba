//! Answers what arrives on streams, from clients and from other members: the one place that decides who may ask what.
//!
//! `pages` are answers that take many messages; `metrics` is what a member says of itself, `status` of its
//! cluster; `admin` is what an operator changes. `listing` and `watches` are about many keys, and ask all owners through `coverage`.

mod admin;
mod coverage;
mod listing;
pub(crate) mod metrics;
mod pages;
mod status;
mod watches;

pub(crate) use watches::Watches;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use chinwag_membership::KeySpace;
use chinwag_membership::chain::Fence;
use chinwag_merkle::Element;
use chinwag_protocol::Role;
use chinwag_protocol::frame::{Frame, FrameReader, FrameSender};
use chinwag_protocol::register::OperationId;
use chinwag_protocol::wire::{Ask, Located, Refusal, Request, Response, RingInfo};
use chinwag_storage::{Refusal as StoreRefusal, Store, StoreKey};
use rand::RngExt;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::ambient::{Ambient, Tasks};
use crate::buckets::Kind;
use crate::cluster::Cluster;
use crate::cluster::gossip::Answer;
use crate::cluster::wire::{ForwardedPut, MemberRequest, MemberResponse, Reading};
use crate::config::Config;
use crate::repair::{Repair, anti_entropy, refill};
use crate::replica::Replica;
use crate::reply::{ClientReply, Replies, Reply};
use crate::requests::outcomes::Asker;
use crate::requests::{Get, Requests, StalenessCounts};
use crate::transport::endpoint::Endpoint;
use crate::transport::gossip::Datagrams;
use crate::transport::serve::Service;
use crate::witness::Moment;

/// A running member: all its parts, and the doors through which it is asked.
pub(crate) struct Member {
    pub(crate) config: Arc<Config>,
    pub(crate) ambient: Arc<Ambient>,
    pub(crate) store: Arc<Store>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) repair: Arc<Repair>,
    pub(crate) watches: Watches,
    pub(crate) doors: Doors,
}

impl fmt::Debug for Member {
    /// All that is behind it would fill pages, and take seconds to compile.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("name", &self.config.name).finish_non_exhaustive()
    }
}

/// Where others come in.
#[derive(Debug)]
pub(crate) struct Doors {
    /// For data and clients, and for gossip.
    pub(crate) endpoints: [Endpoint; 2],
    pub(crate) datagrams: Arc<Datagrams>,
    /// Requests being answered.
    pub(crate) answering: Tasks,
    /// Streams that have not said goodbye.
    pub(crate) streams: Tasks,
    /// No more requests are taken.
    pub(crate) closing: CancellationToken,
}

impl Service for Member {
    async fn take_from_member(
        self: &Arc<Self>,
        frames: Drain<'_, Frame>,
        mut replies: Replies<'_>,
    ) -> Option<()> {
        let mut requests: Vec<(u64, MemberRequest)> = Vec::with_capacity(frames.len());
        for Frame { call, body } in frames {
            requests.push((call, replies.decode(body)?));
        }
        if requests.iter().any(|(_, it)| it.is_for_data()) {
            self.ambient.demand.asked(Instant::now());
            self.store.prefetch(requests.iter().filter_map(|(_, it)| it.key()));
        }
        for (call, request) in requests {
            replies.room().await;
            match request {
                MemberRequest::Read { key, fence, reading, seen, trace } => {
                    replies.line.send(
                        call,
                        &self.read(&key, fence, reading, seen, trace),
                        MemberResponse::failed,
                    );
                }
                request => self.take_members(request, replies.later(call, None)),
            }
        }
        Some(())
    }

    fn take_from_client(self: &Arc<Self>, request: Request, reply: Reply) {
        self.take_clients(request, reply.into());
    }

    fn refuse_for_memory(&self, reply: Reply) {
        let refusal = Refusal::unavailable(
            "overloaded: as much is under way at this member as its memory allows: try again a little later, or another member",
        );
        ClientReply::from(reply).send(Err(refusal));
    }

    async fn exchange(
        &self,
        role: Role,
        opening: Bytes,
        reader: FrameReader,
        writer: FrameSender,
    ) -> Option<()> {
        match role {
            Role::Member => self.repair.respond(&opening, reader, writer).await,
            Role::Client => None,
        }
    }
}

impl Ask for Member {
    fn ask(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        let (answer, answered) = oneshot::channel();
        let reply = ClientReply::in_process(answer, self.doors.answering.token());
        if self.doors.closing.is_cancelled() {
            reply.send(Err(Refusal::unavailable("this member is stopping: ask another")));
        } else {
            self.take_clients(request, reply);
        }
        answered
    }
}

impl Member {
    /// Takes a member's request in hand that is not answered at once. Those for data are answered by whoever waits for the disk or the
    /// replicas; the others have a task each.
    fn take_members(self: &Arc<Self>, request: MemberRequest, reply: Reply) {
        let me = self.cluster.me;
        match request {
            MemberRequest::Write { key, fence, state, hint_for, trace } => {
                let view = self.cluster.view();
                let Some(tree) = view.agrees_on(&key, fence, hint_for.is_none().then_some(me)) else {
                    return answer(reply, &MemberResponse::OtherEpoch);
                };
                if let Some(reason) = self.no_space() {
                    return answer(reply, &MemberResponse::NoSpace(reason));
                }
                if hint_for.is_some() && !view.configuration.is_present(me) {
                    return answer(
                        reply,
                        &MemberResponse::Failed("it is no member, and may end at any time".to_owned()),
                    );
                }
                let (cluster, fence) = (self.cluster.clone(), view.fence(tree));
                self.replica.write_then(&key, &state, hint_for, trace, move |stored| {
                    let response = match stored {
                        // It may have waited for the time, and was stored after a new owner had copied.
                        Ok(()) if cluster.view().fence(tree) != fence => MemberResponse::OtherEpoch,
                        Ok(()) => MemberResponse::Stored,
                        Err(reason) => MemberResponse::Failed(reason),
                    };
                    answer(reply, &response);
                });
            }
            MemberRequest::Add { key, fence, delta, trace } => match self.replica.complete(&key, *delta) {
                Some(state) => self.take_members(
                    MemberRequest::Write { key, fence, state: state.into(), hint_for: None, trace },
                    reply,
                ),
                None => answer(reply, &MemberResponse::NeedsAll),
            },
            MemberRequest::Coordinate(put, fence) => {
                let view = self.cluster.view();
                let agree =
                    view.place(put.bucket.as_deref(), &put.key).is_ok_and(|it| view.fence(it.tree) == fence);
                match self.no_space() {
                    _ if !agree => answer(reply, &MemberResponse::OtherEpoch),
                    Some(reason) => answer(reply, &MemberResponse::NoSpace(reason)),
                    None => self.requests.put_forwarded(put, Asker::Member { reply }),
                }
            }
            MemberRequest::Register { key, fence, ask } => {
                self.requests.voting.answer(&key, fence, ask, move |response| answer(reply, &response));
            }
            request => {
                let this = self.clone();
                let answering = async move {
                    match this.answer_member(request).await {
                        Some(response) => answer(reply, &response),
                        None => reply.refuse(),
                    }
                };
                self.ambient.tasks.spawn(answering.in_current_span());
            }
        }
    }

    /// The answer to [`MemberRequest::Read`].
    fn read(
        &self,
        key: &StoreKey,
        fence: Fence,
        reading: Reading,
        seen: Option<Element>,
        trace: Option<u64>,
    ) -> MemberResponse {
        let (view, as_owner) = (self.cluster.view(), reading.is_strict || reading.is_of_session);
        let Some(tree) = view.agrees_on(key, fence, as_owner.then_some(self.cluster.me)) else {
            return MemberResponse::OtherEpoch;
        };
        if !reading.is_of_session
            && seen.is_some_and(|it| self.store.surely_holds(key, it))
            && self.cluster.is_complete(&view, tree, reading.is_strict) == Ok(true)
        {
            self.replica.saw(trace, self.cluster.me, Moment::Served);
            return MemberResponse::Same;
        }
        match self.requests.read_here(&view, tree, key, reading, trace) {
            Ok((MemberResponse::State(_), held @ Some(_))) if held == seen => MemberResponse::Same,
            Ok((MemberResponse::Vouched(_, clock), held @ Some(_))) if held == seen => {
                MemberResponse::Vouched(None, clock)
            }
            Ok((response, _)) => response,
            Err(reason) => MemberResponse::Failed(reason),
        }
    }

    /// The answer to a member that asks for no data; `None` if what it asked is nothing a member asks.
    async fn answer_member(&self, request: MemberRequest) -> Option<MemberResponse> {
        Some(match request {
            MemberRequest::Time => MemberResponse::Time(self.cluster.tell_time()),
            MemberRequest::Admit => self.no_space().map_or(MemberResponse::Stored, MemberResponse::NoSpace),
            MemberRequest::Membership(bytes) => match self.cluster.answer_gossip(bytes).await {
                Answer::Reply(bytes) => MemberResponse::Membership(bytes),
                Answer::Silence => {
                    MemberResponse::Failed("the member is stopping or has nothing to say".to_owned())
                }
                Answer::Garbage => return None,
            },
            MemberRequest::Compare { from, fence, roots } => {
                anti_entropy::compare(&self.repair, from, fence, &roots).await
            }
            MemberRequest::Greet { version, configuration } => {
                self.cluster.answer_greeting(&version, configuration).await
            }
            MemberRequest::Vote { voter, after, ask } if voter == self.cluster.me => {
                self.cluster.vote(&after, ask).await
            }
            MemberRequest::Clocks { member, fence, actors } if member == self.cluster.me => {
                self.cluster.tell_clocks(fence, &actors).await
            }
            MemberRequest::Fetch { member, tree, fence, after } if member == self.cluster.me => {
                refill::serve(&self.repair, tree, fence, after).await
            }
            MemberRequest::Scan { member, fence, bucket, scan } if member == self.cluster.me => {
                self.answer_scan(fence, &bucket, scan).await
            }
            MemberRequest::JournalGrew(bucket) => {
                self.watches.wake(bucket);
                MemberResponse::Stored
            }
            MemberRequest::Scan { .. }
            | MemberRequest::Vote { .. }
            | MemberRequest::Clocks { .. }
            | MemberRequest::Fetch { .. } => MemberResponse::Failed("this is another member".to_owned()),
            MemberRequest::GiveUp { versions, epoch } => {
                self.requests.tokens.give_up(versions, epoch);
                MemberResponse::Stored
            }
            MemberRequest::Salvage(slots) => {
                self.cluster.accept_loss(&slots);
                MemberResponse::Stored
            }
            MemberRequest::Mark { member, identity, found, mark } => {
                MemberResponse::RolledBack(self.cluster.hear_mark(member, identity, found, mark))
            }
            MemberRequest::Staleness => {
                MemberResponse::Staleness(self.requests.staleness(StalenessCounts::reads))
            }
            MemberRequest::Settings => MemberResponse::Settings(self.settings()),
            MemberRequest::Sizes => MemberResponse::Sizes(self.sizes()),
            MemberRequest::Read { .. }
            | MemberRequest::Write { .. }
            | MemberRequest::Add { .. }
            | MemberRequest::Coordinate(..)
            | MemberRequest::Register { .. } => {
                return None;
            }
        })
    }

    /// What a write is refused with while the disk is full, or does not answer.
    fn no_space(&self) -> Option<String> {
        match self.store.admit() {
            Err(refusal @ (StoreRefusal::NoSpace { .. } | StoreRefusal::Hangs { .. })) => {
                Some(refusal.to_string())
            }
            Err(StoreRefusal::Busy | StoreRefusal::Poisoned | StoreRefusal::Closed) | Ok(()) => None,
        }
    }

    /// Takes a client's request in hand, likewise.
    fn take_clients(self: &Arc<Self>, request: Request, mut reply: ClientReply) {
        self.ambient.demand.clients.increment();
        match request {
            Request::Get { bucket, key, options, local, evidence, session, accept_loss } => {
                self.ambient.demand.asked(reply.began);
                let asker = Asker::Get { reply, evidence };
                self.requests.get(&Get { bucket, key, options, local, session, accept_loss }, asker);
            }
            Request::Put { bucket, key, value, context, options, session } => {
                self.ambient.demand.asked(reply.began);
                let asker = Asker::Put { reply, is_delete: value.is_none() };
                self.requests.put(ForwardedPut { bucket, key, value, context, options, session }, asker);
            }
            Request::Register(request) => {
                self.ambient.demand.asked(reply.began);
                self.requests.register(request, reply);
            }
            Request::Changes(request) => {
                let this = self.clone();
                self.ambient.tasks.spawn(async move {
                    tokio::select! {
                        biased;
                        () = this.ambient.stop.cancelled() => {}
                        changed = this.changes(request) => reply.send(changed.map(Response::Changed)),
                        () = reply.stand_aside() => {}
                    }
                });
            }
            request => {
                let this = self.clone();
                let answering = async move {
                    if let Some(response) = this.ambient.unless_stopped(this.answer_client(request)).await {
                        reply.send(response);
                    }
                };
                self.ambient.tasks.spawn(answering.in_current_span());
            }
        }
    }

    /// The answer to a client that does not ask for a key's data.
    async fn answer_client(&self, request: Request) -> Result<Response, Refusal> {
        match request {
            Request::Get { .. } | Request::Put { .. } | Request::Register(_) | Request::Changes(_) => {
                Err(Refusal::internal("this is no such request"))
            }
            Request::Members => Ok(Response::Members(self.cluster.member_infos())),
            Request::Ring { bucket } => self.ring_info(bucket.as_deref()).map(Response::Ring),
            Request::Locate { bucket, key } => {
                let view = self.cluster.view();
                let place = view.place(bucket.as_deref(), &key)?;
                Ok(Response::Located(Located {
                    position: place.key.position,
                    partition: place.tree.partition,
                    owners: view.placement(place.tree).readers().iter().map(|&it| view.name(it)).collect(),
                    fallbacks: view.fallbacks(place.tree).map(|it| view.name(it)).collect(),
                }))
            }
            Request::Ready => self.check_ready().map(|()| Response::Ready),
            Request::List(request) => self.list(request).await.map(Response::Listed),
            Request::Status => Ok(self.status().await),
            Request::ChangeRing(change) => self.change_ring(&change).await.map(Response::Plan),
            Request::Recover { dry_run } => {
                self.cluster.recover(dry_run).await?;
                Ok(self.status().await)
            }
            Request::FirstId => Ok(Response::FirstId(OperationId {
                born: self.ambient.clocks.now().saturating_mul(1000),
                client: self.ambient.draw(|rng| rng.random()),
            })),
            Request::Salvage { dry_run } => self.salvage(dry_run).await.map(Response::Salvaged),
            Request::Buckets => self.buckets(),
            Request::CreateBucket(settings) => {
                self.create_bucket(&settings).await.and_then(|()| self.buckets())
            }
            Request::SetBucket(settings) => self.set_bucket(&settings).await.and_then(|()| self.buckets()),
            Request::Dump { after } => self.dump(after).await.map(Response::Dump),
            Request::Backup { after } => self.backup(after).await,
            Request::Repair(scope) => {
                anti_entropy::repair(&self.repair, &scope).await.map(Response::Repaired)
            }
            Request::AntiEntropy { partition } => {
                let (view, owned) = (self.cluster.view(), anti_entropy::owned_pairs(&self.repair));
                let status = self.repair.pairs.status(owned, partition, |member| view.name(member));
                Ok(Response::AntiEntropy(status))
            }
            Request::Metrics => Ok(Response::Metrics(metrics::metrics(self).await)),
            Request::Watch { after, patience_ms } => {
                let patience = Duration::from_millis(patience_ms.into());
                let watched = self.cluster.watch(after, patience, &self.doors.closing).await;
                Ok(Response::Watched(watched))
            }
        }
    }

    /// Fails unless this node is a member, knows the newest configuration, and serves requests.
    fn check_ready(&self) -> Result<(), Refusal> {
        let view = self.cluster.view();
        view.check_no_survivors()?;
        if self.cluster.is_confirmed() && view.configuration.is_present(self.cluster.me) {
            return Ok(());
        }
        Err(Refusal::unavailable("this member is not admitted, or has not met the voters since its start"))
    }

    /// Whom reads ask for the keys of a bucket.
    fn ring_info(&self, bucket: Option<&str>) -> Result<RingInfo, Refusal> {
        let (view, founding) = (self.cluster.view(), &self.config.founding);
        let bucket = view.buckets()?.bucket(bucket)?;
        let n = bucket.copies(founding.n).get();
        let nodes: Vec<_> = view.configuration.present().collect();
        let index = |node| u16::try_from(nodes.binary_search(node).ok()?).ok();
        let placements = coverage::placements(&view, bucket);
        Ok(RingInfo {
            partitioner: founding.partitioner.to_string(),
            n,
            integer_keys: founding.key_space == KeySpace::Integers,
            has_registers: bucket.kind == Kind::Register,
            members: nodes.iter().map(|&it| view.name(it)).collect(),
            owners: placements.map(|(_, it)| it.readers().iter().filter_map(index).collect()).collect(),
        })
    }
}

/// Answers another member.
fn answer(reply: Reply, response: &MemberResponse) {
    reply.send(response, MemberResponse::failed);
}
