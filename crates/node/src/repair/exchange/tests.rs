//! Tests of exchanges between two in-memory replicas, without a network or a cluster.

use std::assert_matches;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Buf;
use chinwag_protocol::frame::{Frame, FrameQueue, frame_queue};
use chinwag_storage::{BucketId, Content, KeyState, MemoryEngine, StoreKey, StoreOptions};
use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::time::advance;

use super::*;
use crate::cluster_time::ClusterTime;
use crate::context::TaskGroup;
use crate::environment::WallClock;
use crate::repair::stream::InboundFrames;
use crate::replica::hlc::HybridLogicalClock;

const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };
const ROLE: ExchangeRole = ExchangeRole { is_departing: false, arriving_in: None };

#[derive(Debug)]
struct FixedClock;

impl WallClock for FixedClock {
    fn now(&self) -> Duration {
        Duration::from_secs(1_700_049_600)
    }
}

/// Creates an empty replica of the only replica group.
fn new_replica(me: u64) -> ExchangeContext {
    let cluster_time = Arc::new(ClusterTime::new(Arc::new(FixedClock)));
    let hlc = Arc::new(HybridLogicalClock::new(cluster_time.clone()));
    let tree_key = TreeKey::new([7; 16]);
    let options = StoreOptions { partitions: 1, ..StoreOptions::new(tree_key.clone(), me, 1) };
    let store = Arc::new(Store::open(Arc::new(MemoryEngine::new()), &options).unwrap());
    let (failure_sender, _) = mpsc::channel(1);
    let rng = StdRng::seed_from_u64(me);
    let tasks = TaskGroup::new(Arc::new(quinn::TokioRuntime), failure_sender);
    let limits = (BandwidthLimit::new(1 << 30), PageWorker::new(tasks.clone(), 1 << 20));
    let context = Arc::new(NodeContext::new(
        tasks,
        Arc::new(FixedClock),
        cluster_time,
        Arc::default(),
        Arc::new(MemoryEngine::new()),
        Duration::ZERO,
        rng,
    ));
    let replica = Replica::new(NodeId(me), context.clone(), store.clone(), hlc, None);
    ExchangeContext::new(NodeId(me), context, Arc::new(replica), store, Arc::default(), tree_key, limits)
}

fn frames_of(queue: FrameQueue) -> InboundFrames {
    let next = async |(mut queue, mut bytes): (FrameQueue, Bytes)| {
        if bytes.is_empty() {
            let mut chunks = Vec::new();
            bytes = queue.next(usize::MAX, &mut chunks).await.then(|| chunks.concat().into())?;
        }
        let length = bytes.get_u32_le();
        let call = bytes.get_u64_le();
        let body = bytes.split_to(usize::try_from(length).unwrap());
        Some((Ok(Frame { call, body }), (queue, bytes)))
    };
    stream::unfold((queue, Bytes::new()), next).boxed()
}

/// Runs one exchange without a cutoff, initiated by `a`.
async fn run_exchange(a: &ExchangeContext, b: &ExchangeContext) -> Result<ExchangeOutcome, ExchangeError> {
    run_exchange_of(ExchangeSize::Large, a, b).await
}

async fn run_exchange_of(
    size: ExchangeSize,
    a: &ExchangeContext,
    b: &ExchangeContext,
) -> Result<ExchangeOutcome, ExchangeError> {
    let opening = a.prepare(GROUP, Cutoff::NONE, size).await?;
    let message = opening.opening_frame(EpochTag::default());
    let (to_b, from_a) = frame_queue();
    let (to_a, from_b) = frame_queue();
    let (opened, served) = tokio::join!(
        a.initiate(
            b.me,
            opening,
            ExchangeStream::new(&a.bandwidth, frames_of(from_b), to_b),
            ExchangeScope::Differences,
            |_| ROLE
        ),
        b.respond(
            codec::decode(&message).unwrap(),
            ExchangeStream::new(&b.bandwidth, frames_of(from_a), to_a),
            |_, _, _, _| Some(ROLE)
        ),
    );
    served?;
    opened
}

fn contents(replica: &ExchangeContext) -> BTreeMap<StoreKey, Arc<KeyState>> {
    replica.store.scan(None, 1000).unwrap().states.into_iter().collect()
}

/// A write to one replica: whether it goes to the first replica, the key, whether it supersedes the current
/// versions, and the value (`None` for a delete).
type Write = (bool, u8, bool, Option<u8>);

fn write(replica: &ExchangeContext, (_, key, has_seen, value): Write) {
    // All keys share a few positions, so that some are compared one by one.
    let key = StoreKey::new(BucketId::of("default"), u128::from(key % 3), vec![key]);
    let current = replica.store.get(&key).unwrap().unwrap_or_default();
    let seen = if has_seen { current.context().clone() } else { DotSet::default() };
    let content = value.map_or(Content::Tombstone, |value| Content::Value(vec![value; 20].into()));
    drop(replica.store.put(&key, &seen, content, 1).unwrap());
}

#[tokio::test(start_paused = true)]
async fn equal_replicas_transfer_no_keys() {
    let a = new_replica(1);
    let b = new_replica(2);
    let first = run_exchange(&a, &b).await.unwrap();
    assert!(first.was_in_sync && first.sent + first.received == 0, "{first:?}");
    write(&a, (true, 1, true, Some(1)));
    assert!(!run_exchange(&a, &b).await.unwrap().was_in_sync);
    assert_eq!(contents(&a), contents(&b));
    assert!(run_exchange(&b, &a).await.unwrap().was_in_sync, "either replica may initiate");
}

#[tokio::test(start_paused = true)]
async fn small_exchange_keeps_no_large_value_even_if_the_value_compresses_well() {
    let [a, b] = [1, 2].map(new_replica);
    let key = StoreKey::new(BucketId::of("default"), 0, vec![1]);
    drop(a.store.put(&key, &DotSet::default(), Content::Value(vec![0; 1 << 20].into()), 1).unwrap());
    let result = run_exchange_of(ExchangeSize::Small, &a, &b).await;
    assert_matches!(result, Err(ExchangeError::TooLarge));
    run_exchange(&a, &b).await.unwrap();
    assert_eq!(contents(&a), contents(&b));
}

#[tokio::test(start_paused = true)]
async fn empty_replica_gets_a_single_key_without_a_comparison() {
    let [a, b] = [1, 2].map(new_replica);
    write(&a, (true, 1, true, Some(1)));
    // The round trips open the exchange, offer the key, and finish.
    let outcome = run_exchange(&a, &b).await.unwrap();
    assert_eq!((outcome.is_complete, outcome.sent, outcome.round_trips), (true, 1, 3));
    assert_eq!(a.store.root(GROUP, Cutoff::NONE), b.store.root(GROUP, Cutoff::NONE));
}

#[tokio::test(start_paused = true)]
async fn bulk_transfer_to_the_initiator_is_complete_in_both_directions() {
    let a = new_replica(1);
    let b = new_replica(2);
    write(&a, (true, 1, true, Some(1)));
    run_exchange(&a, &b).await.unwrap();
    write(&b, (false, 1, true, None));
    write(&a, (true, 2, true, Some(2)));
    for position in 0..5000 {
        let key = StoreKey::new(BucketId::DEFAULT, position << 100, "key");
        drop(b.store.put(&key, &DotSet::EMPTY, Content::Value("value".into()), 1).unwrap());
    }
    let outcome = run_exchange(&a, &b).await.unwrap();
    assert!(outcome.is_complete);
    assert_eq!((outcome.sent, outcome.received, outcome.round_trips), (2, 5001, 6));
    assert_eq!(a.store.root(GROUP, Cutoff::NONE), b.store.root(GROUP, Cutoff::NONE));

    let c = new_replica(3);
    write(&c, (true, 3, true, Some(3)));
    assert!(!run_exchange(&b, &c).await.unwrap().is_complete, "the initiator has not received the key of c");
    assert!(run_exchange(&b, &c).await.unwrap().is_complete);
    assert_eq!(b.store.root(GROUP, Cutoff::NONE), c.store.root(GROUP, Cutoff::NONE));
}

#[tokio::test(start_paused = true)]
async fn peer_waits_for_a_comparison_that_gets_little_budget() {
    let a = new_replica(1);
    let b = new_replica(2);
    for (replica, position) in
        [&a, &b].into_iter().flat_map(|it| (0..4000).map(move |position| (it, position)))
    {
        let key = StoreKey::new(BucketId::DEFAULT, position << 100, "key");
        drop(replica.store.put(&key, &DotSet::EMPTY, Content::Tombstone, 1).unwrap());
        while replica.store.split_leaves().unwrap() {}
    }
    // Other work of the responder takes a second for each step of the exchange.
    let other_work = async {
        loop {
            b.context.background.run(|| pin!(advance(Duration::from_secs(1))).now_or_never()).await;
        }
    };
    tokio::select! {
        biased;
        outcome = run_exchange(&a, &b) => assert_eq!(outcome.unwrap().received, 4000),
        never = other_work => never,
    }
}

#[tokio::test(start_paused = true)]
async fn large_values_keep_to_a_low_bandwidth_limit_without_a_timeout() {
    let a = new_replica(1);
    let b = new_replica(2);
    for position in 0..3 {
        let mut value = vec![0; 1_000_000];
        b.context.with_rng(|rng| rng.fill(&mut value[..]));
        let key = StoreKey::new(BucketId::DEFAULT, position, "key");
        drop(b.store.put(&key, &DotSet::EMPTY, Content::Value(value.into()), 1).unwrap());
    }
    b.bandwidth.set(10_000);
    let began = tokio::time::Instant::now();
    assert_eq!(run_exchange(&a, &b).await.unwrap().received, 3);
    assert_eq!(began.elapsed().as_secs() / 10, 30, "three megabytes take 300 s");
}

#[tokio::test(start_paused = true)]
async fn large_response_to_a_small_offer_is_paged() {
    let a = new_replica(1);
    let b = new_replica(2);
    for number in 0..10 {
        let key = StoreKey::new(BucketId::DEFAULT, number, "key");
        drop(a.store.put(&key, &DotSet::EMPTY, Content::Tombstone, 1).unwrap());
        drop(b.store.put(&key, &DotSet::EMPTY, Content::Value(vec![0; 2 << 20].into()), 1).unwrap());
    }
    assert_eq!(run_exchange(&a, &b).await.unwrap().received, 10);
}

#[tokio::test(start_paused = true)]
async fn key_that_exceeds_the_message_size_limit_is_repaired() {
    let a = new_replica(1);
    let b = new_replica(2);
    let mut incompressible = vec![0_u8; 1 << 20];
    a.context.with_rng(|rng| rng.fill(&mut incompressible[..]));
    let value = Content::Value(incompressible.repeat(17).into());
    drop(a.store.put(&StoreKey::new(BucketId::DEFAULT, 0, "key"), &DotSet::EMPTY, value, 1).unwrap());
    run_exchange(&a, &b).await.unwrap();
    assert_eq!(a.store.fingerprint(), b.store.fingerprint());
}

#[tokio::test(start_paused = true)]
async fn responder_at_its_concurrency_limit_reports_busy() {
    let a = new_replica(1);
    let b = new_replica(2);
    let _permits = b
        .serving_permits
        .acquire_many(u32::try_from(ExchangeSize::Small.concurrency()).unwrap())
        .await
        .unwrap();
    assert_matches!(run_exchange(&a, &b).await, Err(ExchangeError::Busy));
}

#[tokio::test(start_paused = true)]
async fn protocol_error_is_distinguished_from_a_closed_stream() {
    let b = new_replica(2);
    let respond = async |opening: Bytes| {
        let (_, nothing) = frame_queue();
        let (writer, _) = frame_queue();
        b.respond(
            codec::decode(&opening).unwrap(),
            ExchangeStream::new(&b.bandwidth, frames_of(nothing), writer),
            |_, _, _, _| Some(ROLE),
        )
        .await
        .unwrap_err()
    };
    assert!(respond(codec::encode(&ExchangeFrame::Working)).await.is_protocol_error());
    let opening = new_replica(1)
        .prepare(GROUP, Cutoff::NONE, ExchangeSize::Large)
        .await
        .unwrap()
        .opening_frame(EpochTag::default());
    let error = respond(opening).await;
    assert_matches!(error, ExchangeError::Closed(_) | ExchangeError::Ended, "{error}");
    assert!(!error.is_protocol_error());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replicas_and_clocks_converge_after_one_exchange(
        writes in proptest::collection::vec(any::<Write>(), 0..60),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let a = new_replica(1);
            let b = new_replica(2);
            for (index, &it) in writes.iter().enumerate() {
                write(if it.0 { &a } else { &b }, it);
                if index == writes.len() / 2 {
                    run_exchange(&b, &a).await.unwrap();
                }
            }
            assert!(run_exchange(&a, &b).await.unwrap().is_complete);
            assert_eq!(a.store.clock(GROUP), b.store.clock(GROUP));
            assert_eq!(contents(&a), contents(&b));
        });
    }
}
