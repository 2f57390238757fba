//! Puts the messages of the client protocol and the peer protocol into words.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::{AcceptorRequest, AcceptorResponse, RegisterOutcome, RegisterState};
use chinwag_consensus::{Ballot, PaxosRequest, PaxosResponse};
use chinwag_node::membership::NodeId;
use chinwag_node::peer_protocol::{ExchangeFrame, PeerRequest, PeerResponse, decode_state_page};
use chinwag_node::storage::{KeyState, StoreKey};
use chinwag_protocol::codec::decode;
use chinwag_protocol::frame::Frame;
use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::Response;
use quinn::Side;

use super::MessageTopic::{self, AntiEntropy, Cluster, Data, Gossip};
use crate::names::{Names, qualified};
use crate::text::{join, or_else, quote, stored_value, typed_value, utf8};

/// The trace id of all gets. A replica write that carries this id is a read repair. The trace id of a client's
/// write is its number in the history, from 1.
pub(crate) const GET_TRACE: u64 = 0;

/// Decodes the frames of one stream between two nodes.
#[derive(Debug, Default)]
pub(super) struct StreamDecoder {
    is_exchange: bool,
    /// The topic of each request that has no response yet, by call id.
    calls: BTreeMap<u64, MessageTopic>,
}

impl StreamDecoder {
    /// Returns the topic and the text of a message, and the number of the client's write that it replicates.
    pub(super) fn describe(
        &mut self,
        frame: &Frame,
        sender: Side,
        names: &Names,
    ) -> (MessageTopic, String, Option<u64>) {
        // An anti-entropy exchange begins with call 0, and requests are numbered from 1.
        self.is_exchange |= frame.call == 0;
        let described = if self.is_exchange {
            decode(&frame.body).map(|frame| (AntiEntropy, exchange_frame(frame, names), None))
        } else if sender.is_client() {
            PeerRequest::decode(&frame.body).map(|request| {
                let write = replicated_write(&request);
                let (topic, text) = peer_request(request, names);
                self.calls.insert(frame.call, topic);
                (topic, text, write)
            })
        } else {
            let topic = self.calls.remove(&frame.call).unwrap_or(Cluster);
            PeerResponse::decode(&frame.body).map(|response| (topic, peer_response(response, names), None))
        };
        described.unwrap_or_else(|_not_a_message| (Cluster, "control frame".to_owned(), None))
    }
}

fn replicated_write(request: &PeerRequest) -> Option<u64> {
    match request {
        PeerRequest::Write { trace, .. } | PeerRequest::WriteDelta { trace, .. } => {
            trace.filter(|trace| *trace != GET_TRACE)
        }
        _ => None,
    }
}

fn peer_request(request: PeerRequest, names: &Names) -> (MessageTopic, String) {
    match request {
        PeerRequest::Read { key, .. } => (Data, format!("read {}", store_key(&key, names))),
        PeerRequest::BoundedRead { read, .. } => {
            (Data, format!("read {}, if recent enough", store_key(&read.key, names)))
        }
        PeerRequest::Write { key, state, hint_for, trace, .. } => {
            let purpose = match (hint_for, trace) {
                (Some(primary), _) => format!("store a hint for {}:", names.node(primary)),
                (None, Some(GET_TRACE)) => "read repair:".to_owned(),
                (None, _) => "write".to_owned(),
            };
            (Data, format!("{purpose} {} = {}", store_key(&key, names), versions(&state, names)))
        }
        PeerRequest::DeliverHints { hints, .. } => {
            let noun = if hints.len() == 1 { "a hint" } else { "hints" };
            (Data, format!("deliver {noun}: {}", key_states(&hints, names)))
        }
        PeerRequest::WriteDelta { key, .. } => {
            (Data, format!("write the new versions of {}", store_key(&key, names)))
        }
        PeerRequest::Coordinate(put, ..) => {
            let key = quote(&qualified(put.bucket.as_deref(), &utf8(&put.key)));
            match put.as_plain_write().filter(|_| !put.wants_replies).map(|write| write.value) {
                Some(Some(new)) => (Data, format!("forward: put {key} {}", value(new))),
                Some(None) => (Data, format!("forward: delete {key}")),
                None => (Data, format!("forward: write {key}")),
            }
        }
        PeerRequest::Register { key, request, .. } => {
            let key = quote(&names.key(key.bucket(), key.key()));
            let text = match request {
                AcceptorRequest::Read => format!("read {key}"),
                AcceptorRequest::Paxos(request) => {
                    paxos_request(request, &key, names, |state| format!("{key} = {}", register(&state)))
                }
                AcceptorRequest::Purge(_) => format!("purge the deleted register {key}"),
            };
            (Data, text)
        }
        PeerRequest::Scan { .. } => (Data, "list keys".to_owned()),
        PeerRequest::WatchedKeysChanged(..) => (Data, "watched keys have changed".to_owned()),
        PeerRequest::Membership(_) => (Gossip, "membership request over a stream".to_owned()),
        PeerRequest::CompareRoots { .. } => (AntiEntropy, "compare Merkle roots".to_owned()),
        PeerRequest::Vote { request, .. } => (
            Cluster,
            paxos_request(request, "a ring change", names, |next| {
                format!("the ring of epoch {}", next.id().epoch())
            }),
        ),
        PeerRequest::SyncConfiguration { version, .. } => {
            (Cluster, format!("announce the ring of epoch {}", version.epoch()))
        }
        PeerRequest::FetchRegisters { group, .. } => {
            (Cluster, format!("request the registers of partition {}", group.partition))
        }
        PeerRequest::Acknowledgements(_) => (Cluster, "ask when writes were acknowledged".to_owned()),
        PeerRequest::Time => (Cluster, "request the time".to_owned()),
        PeerRequest::ReplicaClocks { .. } | PeerRequest::ChangedClocks(_) => {
            (Cluster, "request replica clocks".to_owned())
        }
        PeerRequest::Reclamation { .. } => (Cluster, "ask whether space can be reclaimed".to_owned()),
        PeerRequest::VoteWatermark { .. } => (Cluster, "check for a disk rollback".to_owned()),
        PeerRequest::AbandonVersions { .. } | PeerRequest::Salvage(_) | PeerRequest::AcceptLostGroups(_) => {
            (Cluster, "accept a data loss".to_owned())
        }
        PeerRequest::CheckWritable
        | PeerRequest::StorageUsage
        | PeerRequest::Staleness
        | PeerRequest::RespReport
        | PeerRequest::HotKeys(_)
        | PeerRequest::Sizes
        | PeerRequest::Sync
        | PeerRequest::Erase { .. }
        | PeerRequest::Links(_)
        | PeerRequest::InitState
        | PeerRequest::LostReplicas
        | PeerRequest::Settings => (Cluster, "request the node's status".to_owned()),
        PeerRequest::AccessPolicy { .. } => (Cluster, "exchange roles and credentials".to_owned()),
    }
}

fn peer_response(response: PeerResponse, names: &Names) -> String {
    match response {
        PeerResponse::State(state) | PeerResponse::StateWithClock(Some(state), _) => {
            format!("has {}", versions(&state, names))
        }
        PeerResponse::BoundedState(Some(proven)) => format!("has {}", versions(&proven.state, names)),
        PeerResponse::BoundedState(None) => "cannot prove the bound".to_owned(),
        PeerResponse::Incomplete(state) => {
            format!("has {}, but is still catching up", versions(&state, names))
        }
        PeerResponse::LostReplica(state) => format!("has {}, but has lost its disk", versions(&state, names)),
        PeerResponse::Same | PeerResponse::StateWithClock(None, _) => "has the same version".to_owned(),
        PeerResponse::HintsStored(is_stored) if is_stored.contains(&false) => {
            "error: rejected a hint".to_owned()
        }
        PeerResponse::Stored | PeerResponse::HintsStored(_) => "stored".to_owned(),
        PeerResponse::Coordinated(Ok(_)) => "ok".to_owned(),
        PeerResponse::Coordinated(Err(_)) => "error".to_owned(),
        PeerResponse::Failed(reason) => format!("error: {reason}"),
        PeerResponse::NoSpace(reason) => format!("error: {reason}"),
        PeerResponse::EpochMismatch => "rejected: the rings differ".to_owned(),
        PeerResponse::NeedFullState => "needs all siblings".to_owned(),
        PeerResponse::Register { response, .. } => match response {
            AcceptorResponse::Read(None) => "has accepted nothing".to_owned(),
            AcceptorResponse::Read(Some((accepted, state))) => {
                format!("has {}, {}", register(&state), ballot(accepted, names))
            }
            AcceptorResponse::Paxos(response, _) => paxos_response(response, names, |state| register(&state)),
            AcceptorResponse::Purged => "purged".to_owned(),
        },
        PeerResponse::Voted(response) => {
            paxos_response(response, names, |next| format!("epoch {}", next.id().epoch()))
        }
        PeerResponse::RootsCompared { differing, unknown } => {
            let partitions = BTreeSet::from_iter(differing.iter().map(|group| group.partition));
            match partitions.len() {
                0 if unknown.is_empty() => "all roots are equal".to_owned(),
                0 => "some roots cannot be compared yet".to_owned(),
                1 => format!("the roots of partition {} differ", join(partitions, "")),
                _ => format!("the roots of partitions {} differ", join(partitions, ", ")),
            }
        }
        PeerResponse::EarlierCutoff(_) => "compare again, without the most recent writes".to_owned(),
        PeerResponse::Membership(_) => "membership response over a stream".to_owned(),
        PeerResponse::ConfigurationSynced { report, .. } => {
            format!("has the ring of epoch {}", report.configuration_id.epoch())
        }
        PeerResponse::Acknowledgements(..) => "report when writes were acknowledged".to_owned(),
        PeerResponse::Time(_) => "report the time".to_owned(),
        PeerResponse::ReplicaClocks(_) | PeerResponse::ChangedClocks(_) | PeerResponse::GroupClock(_) => {
            "report replica clocks".to_owned()
        }
        PeerResponse::ExpiryConfirmed(_) => "report which values have expired".to_owned(),
        PeerResponse::RegistersFetched(_) => "send registers".to_owned(),
        PeerResponse::RolledBack(true) => "the disk was rolled back".to_owned(),
        PeerResponse::RolledBack(false) => "no rollback".to_owned(),
        PeerResponse::Scanned(..) => "send the list of keys".to_owned(),
        PeerResponse::StorageUsage(_)
        | PeerResponse::Staleness(_)
        | PeerResponse::Settings(_)
        | PeerResponse::RespReport(_)
        | PeerResponse::HotKeys(_)
        | PeerResponse::Sizes(_)
        | PeerResponse::Synced(_)
        | PeerResponse::Erased(_)
        | PeerResponse::Links(_)
        | PeerResponse::InitState(_)
        | PeerResponse::LostReplicas(_)
        | PeerResponse::ResponseDropped
        | PeerResponse::AccessPolicy(_) => "report the node's status".to_owned(),
    }
}

fn exchange_frame(frame: ExchangeFrame, names: &Names) -> String {
    match frame {
        ExchangeFrame::Open(opening) | ExchangeFrame::OpenSmall(opening) => {
            format!("begin an exchange of partition {}", opening.group.partition)
        }
        ExchangeFrame::TooLarge => "repeat this exchange, with room for more keys".to_owned(),
        ExchangeFrame::Accepted { .. } => "ready".to_owned(),
        ExchangeFrame::Busy => "busy with another exchange".to_owned(),
        ExchangeFrame::Tree(_) | ExchangeFrame::Collision(_) => "compare hashes within the tree".to_owned(),
        ExchangeFrame::Working => "still working".to_owned(),
        ExchangeFrame::Hint { .. } => "begin to deliver a large hint".to_owned(),
        ExchangeFrame::LargeStates(keys) => {
            format!("announce {}", join(keys.iter().map(|(key, _)| store_key(key, names)), ", "))
        }
        ExchangeFrame::Wanted { .. } => "request the missing ones of these values".to_owned(),
        ExchangeFrame::StatesPart(_) => "send a part of a large key".to_owned(),
        ExchangeFrame::States(page) => {
            format!("send {}", key_states(&decode_state_page(&page).unwrap_or_default(), names))
        }
        ExchangeFrame::Purged(keys) => {
            format!("has deleted and purged {}", join(keys.iter().map(|key| store_key(key, names)), ", "))
        }
        ExchangeFrame::EndOfOffer => "request other versions of these keys".to_owned(),
        ExchangeFrame::EndOfResponse => "no more versions".to_owned(),
        ExchangeFrame::EndOfTurn { .. } => "no more keys".to_owned(),
        ExchangeFrame::Finished { .. } => "end the exchange".to_owned(),
    }
}

fn key_states(states: &[(StoreKey, Arc<KeyState>)], names: &Names) -> String {
    join(
        states.iter().map(|(key, state)| format!("{} = {}", store_key(key, names), versions(state, names))),
        ", ",
    )
}

/// Describes an operation on `key`, which is already quoted, in the words of the lab's commands.
pub(crate) fn typed_request(key: &str, operation: &TypedOp) -> String {
    let words = |items: &[Bytes]| join(items.iter().map(value), " ");
    match operation {
        TypedOp::Increment { field: None, by } => format!("increment {key} by={by}"),
        TypedOp::Increment { field: Some(field), by } => {
            format!("increment {key} field={} by={by}", value(field))
        }
        TypedOp::AddMembers(members) => format!("add {key} {}", words(members)),
        TypedOp::RemoveMembers(members) => format!("discard {key} {}", words(members)),
        TypedOp::SetFields(fields) => join(
            fields.iter().map(|(field, new)| format!("put {key} {} field={}", value(new), value(field))),
            "; ",
        ),
        TypedOp::RemoveFields(fields) => format!("delete {key} field={}", words(fields)),
        TypedOp::Expire(..) | TypedOp::GetExpire(_) => format!("expire {key}"),
        TypedOp::Set(new, _) | TypedOp::SetIf(_, new, _) => format!("put {key} {}", value(new)),
        TypedOp::Append(suffix) => format!("append {key} {}", value(suffix)),
        TypedOp::Delete | TypedOp::DeleteIf(_) | TypedOp::GetDelete => format!("delete {key}"),
        TypedOp::Read | TypedOp::ReadEntries(_) | TypedOp::Contains(_) | TypedOp::Count => {
            format!("get {key}")
        }
    }
}

/// Describes a coordinator's response to a client.
pub(crate) fn client_response(response: &Response) -> String {
    match response {
        Response::Get(found) => match &found.collection {
            Some(collection) => typed_value(collection),
            None => or_else(join(found.siblings.iter().map(|it| value(&it.value)), " | "), "no value"),
        },
        Response::Register(response) => match &response.outcome {
            RegisterOutcome::Found(Some(found)) => value(&found.value),
            RegisterOutcome::Found(None) => "no value".to_owned(),
            RegisterOutcome::Applied(_) | RegisterOutcome::Replied(..) => "ok".to_owned(),
            RegisterOutcome::Mismatch(_) => "mismatch".to_owned(),
            RegisterOutcome::Cancelled | RegisterOutcome::Forgotten(_) => "error".to_owned(),
        },
        Response::Error(_) => "error".to_owned(),
        _ => "ok".to_owned(),
    }
}

fn paxos_request<V>(
    request: PaxosRequest<V>,
    subject: &str,
    names: &Names,
    describe: impl Fn(V) -> String,
) -> String {
    match request {
        PaxosRequest::Prepare(number) => format!("prepare {subject}, {}", ballot(number, names)),
        PaxosRequest::Accept(number, proposal) => {
            format!("accept {}, {}", describe(proposal), ballot(number, names))
        }
    }
}

fn paxos_response<V>(response: PaxosResponse<V>, names: &Names, describe: impl Fn(V) -> String) -> String {
    match response {
        PaxosResponse::Promise(None) => "promise".to_owned(),
        PaxosResponse::Promise(Some((number, accepted))) => {
            format!("promise; has {}, {}", describe(accepted), ballot(number, names))
        }
        PaxosResponse::Accepted => "accepted".to_owned(),
        PaxosResponse::Nack(number) => format!("nack; has promised {}", ballot(number, names)),
    }
}

fn ballot(ballot: Ballot, names: &Names) -> String {
    format!("ballot {}.{}", ballot.round, names.node(NodeId(ballot.member)))
}

fn register(state: &RegisterState) -> String {
    state.current().map_or_else(|| "no value".to_owned(), |current| value(&current.value))
}

fn versions(state: &KeyState, names: &Names) -> String {
    let siblings = state.siblings().iter().map(|sibling| {
        let content =
            stored_value(&sibling.content, 0).map_or_else(|| "tombstone".to_owned(), |text| quote(&text));
        format!("{content} ({})", names.dot(sibling.dot))
    });
    or_else(join(BTreeSet::from_iter(siblings), " | "), "no value")
}

fn store_key(key: &StoreKey, names: &Names) -> String {
    quote(&names.key(key.bucket, &key.key))
}

fn value(bytes: &Bytes) -> String {
    quote(&utf8(bytes))
}
