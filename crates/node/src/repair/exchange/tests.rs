//! Exchanges between two copies in memory, with no member around them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Buf;
use chinwag_protocol::frame::{Frame, FrameQueue, frame_queue};
use chinwag_storage::{BucketId, Content, KeyState, MemoryEngine, StoreOptions};
use futures_util::stream::{self, StreamExt};
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::mpsc;

use super::*;
use crate::ambient::Tasks;
use crate::clocks::Clocks;
use crate::parts::WallClock;
use crate::replica::stamps::Stamps;

const TREE: TreeId = TreeId { partition: 0, n: 3 };

#[derive(Debug)]
struct Noon;

impl WallClock for Noon {
    fn now(&self) -> Duration {
        Duration::from_secs(1_700_049_600)
    }
}

/// An empty copy of the one tree there is.
fn copy(me: u64) -> Exchanges {
    let clocks = Arc::new(Clocks::new(Arc::new(Noon)));
    let stamps = Arc::new(Stamps::new(clocks.clone()));
    let tree_key = TreeKey::new([7; 16]);
    let options = StoreOptions { partitions: 1, ..StoreOptions::new(tree_key.clone(), me, 1) };
    let store = Arc::new(Store::open(Arc::new(MemoryEngine::new()), &options).unwrap());
    let (failed, _) = mpsc::channel(1);
    let rng = StdRng::seed_from_u64(me);
    let tasks = Tasks::new(Arc::new(quinn::TokioRuntime), failed);
    let ambient = Arc::new(Ambient::new(tasks, Arc::new(Noon), clocks, rng));
    let replica = Replica::new(NodeId(me), ambient.clone(), store.clone(), stamps, None);
    Exchanges::new(NodeId(me), ambient, Arc::new(replica), store, Arc::default(), tree_key, 1 << 30)
}

fn frames_of(queue: FrameQueue) -> Frames {
    let next = async |(mut queue, mut bytes): (FrameQueue, Bytes)| {
        if bytes.is_empty() {
            bytes = queue.next().await?;
        }
        let (length, call) = (bytes.get_u32_le(), bytes.get_u64_le());
        let body = bytes.split_to(usize::try_from(length).unwrap());
        Some((Ok(Frame { call, body }), (queue, bytes)))
    };
    stream::unfold((queue, Bytes::new()), next).boxed()
}

/// One exchange over everything that the two hold, opened by `a`.
async fn swap(a: &Exchanges, b: &Exchanges) -> Result<Swapped, ExchangeError> {
    let opening = a.open(TREE, Cut::NONE).await?;
    let message = opening.message(Fence::default());
    let ((to_b, from_a), (to_a, from_b)) = (frame_queue(), frame_queue());
    let (opened, served) = tokio::join!(
        a.initiate(b.me, opening, frames_of(from_b), to_b, None, |_| {}),
        b.respond(&message, frames_of(from_a), to_a, |_, _, _, _| true),
    );
    served?;
    opened
}

fn contents(copy: &Exchanges) -> BTreeMap<StoreKey, Arc<KeyState>> {
    copy.store.scan(None, 1000).unwrap().states.into_iter().collect()
}

/// Writes at one copy: which of the two, the key, whether what is there was seen, and the value; without one it is a delete.
type Write = (bool, u8, bool, Option<u8>);

fn write(copy: &Exchanges, (_, key, has_seen, value): Write) {
    // All keys share a few positions, so that some are compared one by one.
    let key = StoreKey::new(BucketId::of("default"), u128::from(key % 3), vec![key]);
    let held = copy.store.get(&key).unwrap().unwrap_or_default();
    let seen = if has_seen { held.context().clone() } else { Causal::default() };
    let content = value.map_or(Content::Tombstone, |value| Content::Value(vec![value].into()));
    drop(copy.store.put(&key, &seen, content, 1).unwrap());
}

#[tokio::test(start_paused = true)]
async fn equal_copies_swap_nothing() {
    let (a, b) = (copy(1), copy(2));
    let first = swap(&a, &b).await.unwrap();
    assert!(first.clean && first.sent + first.received == 0, "{first:?}");
    write(&a, (true, 1, true, Some(1)));
    assert!(!swap(&a, &b).await.unwrap().clean);
    assert_eq!(contents(&a), contents(&b));
    assert!(swap(&b, &a).await.unwrap().clean, "whoever opens it");
}

#[tokio::test(start_paused = true)]
async fn an_answer_is_paged_however_small_the_offer_was() {
    let (a, b) = (copy(1), copy(2));
    for number in 0..10 {
        let key = StoreKey::new(BucketId::DEFAULT, number, "key");
        drop(a.store.put(&key, &Causal::EMPTY, Content::Tombstone, 1).unwrap());
        drop(b.store.put(&key, &Causal::EMPTY, Content::Value(vec![0; 2 << 20].into()), 1).unwrap());
    }
    assert_eq!(swap(&a, &b).await.unwrap().received, 10);
}

#[tokio::test(start_paused = true)]
async fn who_serves_enough_exchanges_says_that_it_is_busy() {
    let (a, b) = (copy(1), copy(2));
    let _turns = b.serving.acquire_many(u32::try_from(EXCHANGES_AT_ONCE).unwrap()).await.unwrap();
    assert!(matches!(swap(&a, &b).await, Err(ExchangeError::Busy)));
}

#[tokio::test(start_paused = true)]
async fn what_is_no_exchange_is_told_from_one_that_broke_off() {
    let b = copy(2);
    let respond = async |opening: Bytes| {
        let ((_, nothing), (writer, _)) = (frame_queue(), frame_queue());
        b.respond(&opening, frames_of(nothing), writer, |_, _, _, _| true).await.unwrap_err()
    };
    assert!(respond(Bytes::from_static(b"garbage")).await.is_garbage());
    let opening = copy(1).open(TREE, Cut::NONE).await.unwrap().message(Fence::default());
    let error = respond(opening).await;
    assert!(matches!(error, ExchangeError::Closed(_) | ExchangeError::Ended), "{error}");
    assert!(!error.is_garbage());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn copies_and_clocks_are_alike_after_one_exchange_whatever_was_written(
        writes in proptest::collection::vec(any::<Write>(), 0..60),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let (a, b) = (copy(1), copy(2));
            for (index, &it) in writes.iter().enumerate() {
                write(if it.0 { &a } else { &b }, it);
                if index == writes.len() / 2 {
                    swap(&b, &a).await.unwrap();
                }
            }
            assert!(swap(&a, &b).await.unwrap().is_whole);
            assert_eq!(a.store.clock(TREE), b.store.clock(TREE));
            assert_eq!(contents(&a), contents(&b));
        });
    }
}
