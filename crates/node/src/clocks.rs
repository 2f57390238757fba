//! What time it is for the whole cluster. Owns what the members' wall clocks show and what most of them agree on; refuses to
//! set any clock.
//!
//! Which version is the last, and which are old enough to be compared, rests on members telling the same time. One whose
//! wall clock is wrong does not: so a member asks the others, and from then on goes by the time they told and the machine's
//! steady clock, whatever its wall clock does. Members that are the first to meet take the time that most of their
//! clocks show. Those that come later take it from them.
//!
//! A comparison over the network is only as exact as half its round trip. A node whose wall clock agrees with its peers' wall
//! clocks within that error therefore follows its own, so that cluster time is never worse than synchronised clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_storage::{Merged, SwapError, WriteError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::parts::WallClock;

/// How far clocks may differ that are right.
pub(crate) const APART_MAX: Duration = Duration::from_secs(1);
/// A time that was agreed on is moved if most others are off by more than this.
const DRIFT_MAX: Duration = Duration::from_millis(250);
/// The most by which cluster time is moved to follow synchronised wall clocks: the largest error of a comparison. Wall clocks
/// that jump further together are not followed.
const CORRECTION_MAX: Duration = Duration::from_millis(500);
/// The resolution of the times in [`Told`].
const RESOLUTION: Duration = Duration::from_millis(1);
/// An answer that takes longer says too little of what time it is.
pub(crate) const ASK_TIMEOUT: Duration = APART_MAX;
/// How often the others are asked, once the time is known, and at first before.
const INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// For so long after the time was compared because of a doubt there is none.
const CONFIRMED_FOR: Duration = Duration::from_secs(1);
/// A member that hears nobody goes by its own clock after this long.
const ALONE_AFTER: Duration = Duration::from_secs(10);
/// Most members that are asked at once.
pub(crate) const ASKED_MAX: usize = 8;

/// What a member says when it is asked for the time, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Told {
    /// Who says it.
    pub(crate) by: NodeId,
    /// What its wall clock shows.
    pub(crate) wall: u64,
    /// The time it goes by, if that was agreed on.
    pub(crate) agreed: Option<u64>,
    /// How many members it knows of that have not left, itself included.
    pub(crate) members: usize,
}

/// The same, with the times as what is to be added to this member's steady clock: microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Heard {
    wall: i64,
    agreed: Option<i64>,
    /// How far both times may be off.
    error: Duration,
    members: usize,
}

/// The clocks of the cluster, as this member knows them.
#[derive(Debug)]
pub(crate) struct Clocks {
    wall: Arc<dyn WallClock>,
    origin: Instant,
    /// For how long the machine had slept at the origin.
    slept: Duration,
    known: Mutex<Known>,
    /// Whether stamps can be given: the time is known, there are no others, or nobody has told it for long enough.
    is_ready: AtomicBool,
    became_ready: Notify,
    /// Told when the others are to be asked at once.
    pub(crate) due: Notify,
    /// Told when they were, because of a doubt.
    settled: Notify,
}

#[derive(Debug, Default)]
struct Known {
    agreed: Option<i64>,
    /// What each member said last.
    heard: BTreeMap<NodeId, Heard>,
    doubt: Doubt,
    /// Whose clocks were reported as wrong.
    wrong: BTreeMap<NodeId, i64>,
}

/// Whether this member may be the one whose clock is wrong, as after its machine stood still.
#[derive(Debug, Default)]
enum Doubt {
    #[default]
    None,
    /// Somebody seems to be ahead.
    Since(Instant),
    /// The time was compared after that.
    Settled(Instant),
}

impl Clocks {
    pub(crate) fn new(wall: Arc<dyn WallClock>) -> Self {
        Self {
            slept: wall.slept(),
            wall,
            origin: Instant::now(),
            known: Mutex::default(),
            is_ready: AtomicBool::new(false),
            became_ready: Notify::new(),
            due: Notify::new(),
            settled: Notify::new(),
        }
    }

    /// Whether the time was compared because of a doubt, and just now. If not it will be, at once.
    pub(crate) fn is_confirmed(&self) -> bool {
        let mut known = self.known.lock();
        match known.doubt {
            Doubt::Settled(at) if at.elapsed() < CONFIRMED_FOR => return true,
            Doubt::Since(_) => {}
            Doubt::None | Doubt::Settled(_) => known.doubt = Doubt::Since(Instant::now()),
        }
        drop(known);
        self.due.notify_one();
        false
    }

    /// Takes in what another replica holds; if the time is in doubt, once it was compared.
    pub(crate) async fn merge_surely(
        &self,
        mut merge: impl FnMut() -> Result<Merged, SwapError>,
    ) -> Result<Merged, SwapError> {
        let settled = self.settled();
        match merge() {
            Err(SwapError::Write(WriteError::TimeInDoubt)) => settled.await,
            merged => return merged,
        }
        merge()
    }

    /// Returns once the time was compared after this was called, or that takes too long.
    pub(crate) fn settled(&self) -> impl Future<Output = ()> {
        let settled = self.settled.notified();
        async { drop(timeout(ASK_TIMEOUT, settled).await) }
    }

    /// The time in milliseconds since 1970: the cluster's, or this member's own until that is known.
    pub(crate) fn now(&self) -> u64 {
        self.now_us() / 1000
    }

    /// [`now`](Self::now) in microseconds.
    pub(crate) fn now_us(&self) -> u64 {
        self.agreed_us().unwrap_or_else(|| micros(self.wall.now()).unsigned_abs())
    }

    /// The cluster's time in milliseconds since 1970, if it is known.
    pub(crate) fn agreed(&self) -> Option<u64> {
        Some(self.agreed_us()? / 1000)
    }

    fn agreed_us(&self) -> Option<u64> {
        let agreed = self.known.lock().agreed?;
        Some(self.steady().saturating_add(agreed).try_into().unwrap_or(0))
    }

    /// What this member says when it is asked, which knows of so many `members`.
    pub(crate) fn tell(&self, me: NodeId, members: usize) -> Told {
        Told { by: me, wall: self.wall(), agreed: self.agreed(), members }
    }

    /// Whether stamps can be given.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Returns once stamps can be given; false if that is not before `deadline`.
    pub(crate) async fn is_ready_by(&self, deadline: Instant) -> bool {
        // Made before it is looked at, so that nothing that happens in between is missed.
        let became_ready = self.became_ready.notified();
        self.is_ready() || timeout_at(deadline, became_ready).await.is_ok()
    }

    /// How far each member's wall clock is ahead of the cluster's time, in milliseconds, this one's included; while that
    /// is not known, of this one's.
    pub(crate) fn offsets(&self, me: NodeId) -> BTreeMap<NodeId, i64> {
        let own = self.own();
        let known = self.known.lock();
        let right = known.agreed.unwrap_or(own);
        let all = known.heard.iter().map(|(&who, it)| (who, it.wall)).chain([(me, own)]);
        all.map(|(who, wall)| (who, wall.saturating_sub(right) / 1000)).collect()
    }

    /// The [`offsets`](Self::offsets) of the clocks that are wrong. Empty while this node may still be told the time.
    pub(crate) fn wrong_offsets(&self, me: NodeId) -> BTreeMap<NodeId, i64> {
        if self.agreed().is_none() && self.origin.elapsed() < ALONE_AFTER {
            return BTreeMap::new();
        }
        self.offsets(me).into_iter().filter(|(_, offset_ms)| is_wrong(*offset_ms)).collect()
    }

    /// What a member said, in answer to a question sent then.
    pub(crate) fn heard(&self, asked: Instant, told: Told) -> Heard {
        // It was read half way between question and answer, give or take as much.
        let way = asked.elapsed() / 2;
        let steady = self.steady() - micros(way);
        let offset = |time_ms: u64| micros(Duration::from_millis(time_ms)).saturating_sub(steady);
        let error = way + RESOLUTION;
        Heard { wall: offset(told.wall), agreed: told.agreed.map(offset), error, members: told.members }
    }

    /// How long to wait before the others are asked again, after a pause of `last`.
    pub(crate) fn pause_after(&self, last: Duration) -> Duration {
        if self.agreed().is_some() {
            return INTERVAL;
        }
        // Whoever hears nobody goes by its own clock no later than it may.
        let alone = ALONE_AFTER.saturating_sub(self.origin.elapsed()).max(FIRST_INTERVAL);
        (last * 2).min(INTERVAL).min(alone)
    }

    /// Draws the conclusion from what the others said since `began`, in a cluster of `members`, this one included, or of as
    /// many more as one of the others knows of.
    pub(crate) fn conclude(&self, began: Instant, answers: &BTreeMap<NodeId, Heard>, members: usize) {
        let members = answers.values().map(|it| it.members).fold(members, usize::max).min(ASKED_MAX + 1);
        let own = self.own();
        let mut known = self.known.lock();
        let told: Vec<i64> = answers.values().filter_map(|it| it.agreed).collect();
        known.agreed = match known.agreed {
            Some(agreed) => keep_or_mend(agreed, &told, members),
            None if told.is_empty() => {
                let walls = answers.values().map(|it| it.wall).chain([own]);
                majority(walls, members).filter(|_| members > 1)
            }
            None => majority(told.iter().copied(), 0),
        };
        let is_close = known.agreed.is_some_and(|agreed| distance(agreed, own) <= CORRECTION_MAX);
        if is_close && is_synchronised(own, answers) {
            known.agreed = Some(own);
        }
        known.heard.extend(answers.clone());
        if matches!(known.doubt, Doubt::Since(since) if began >= since) && !answers.is_empty() {
            known.doubt = Doubt::Settled(Instant::now());
            self.settled.notify_waiters();
        }
        // One that differs from the only other it has met may be the wrong one: a third will tell, if there is one.
        let is_sure = known.agreed.is_some() || members == 1;
        drop(known);
        if is_sure || self.origin.elapsed() >= ALONE_AFTER {
            self.is_ready.store(true, Ordering::Release);
            self.became_ready.notify_waiters();
        }
    }

    /// Forgets what those said that have left.
    pub(crate) fn forget_all_but(&self, others: &[NodeId]) {
        self.known.lock().heard.retain(|who, _| others.contains(who));
    }

    /// Clocks that are newly found wrong, and by how many milliseconds they are ahead.
    pub(crate) fn newly_wrong(&self, me: NodeId) -> Vec<(NodeId, i64)> {
        let wrong = self.wrong_offsets(me);
        let before = std::mem::replace(&mut self.known.lock().wrong, wrong.clone());
        let is_news = |who: &NodeId, offset: i64| {
            before.get(who).is_none_or(|was| is_wrong(offset.saturating_sub(*was)))
        };
        wrong.into_iter().filter(|(who, offset)| is_news(who, *offset)).collect()
    }

    fn wall(&self) -> u64 {
        u64::try_from(self.wall.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// What this member's own wall clock shows, less its steady one.
    fn own(&self) -> i64 {
        micros(self.wall.now()).saturating_sub(self.steady())
    }

    /// Microseconds since the start, by a clock that nobody sets.
    fn steady(&self) -> i64 {
        let slept = self.wall.slept().saturating_sub(self.slept);
        micros(self.origin.elapsed() + slept)
    }
}

fn micros(duration: Duration) -> i64 {
    duration.as_micros().try_into().unwrap_or(i64::MAX)
}

/// The time between two offsets in microseconds.
fn distance(one: i64, other: i64) -> Duration {
    Duration::from_micros(one.abs_diff(other))
}

fn is_wrong(offset_ms: i64) -> bool {
    Duration::from_millis(offset_ms.unsigned_abs()) > APART_MAX
}

/// Whether the wall clock with the offset `own` agrees, as exactly as can be measured, with most of the wall clocks that were
/// compared, its own included.
fn is_synchronised(own: i64, answers: &BTreeMap<NodeId, Heard>) -> bool {
    let agreeing = answers.values().filter(|heard| distance(heard.wall, own) <= heard.error).count();
    agreeing > 0 && 2 * (agreeing + 1) > answers.len() + 1
}

/// The time that a member goes by who knew one and is told others: that of most members, if that is another. If there is none,
/// and as many contradict as agree, nobody knows.
fn keep_or_mend(agreed: i64, told: &[i64], members: usize) -> Option<i64> {
    if let Some(most) = majority(told.iter().copied().chain([agreed]), members) {
        return Some(if distance(most, agreed) > DRIFT_MAX { most } else { agreed });
    }
    let contradicts = |it: &&i64| distance(**it, agreed) > APART_MAX;
    let against = told.iter().filter(contradicts).count();
    (against < told.len() - against + 1).then_some(agreed)
}

/// What more than half of so many clocks show that are no further apart than right ones may be, the middle one of
/// the closest; of fewer clocks, what more than half of those show that there are.
fn majority(offsets: impl IntoIterator<Item = i64>, clocks: usize) -> Option<i64> {
    let mut offsets: Vec<i64> = offsets.into_iter().collect();
    offsets.sort_unstable();
    let needed = clocks.max(offsets.len()) / 2 + 1;
    let spread =
        |close: &&[i64]| close.last().zip(close.first()).map_or(0, |(last, first)| last.abs_diff(*first));
    let closest = offsets.windows(needed).min_by_key(spread)?;
    (Duration::from_micros(spread(&closest)) <= APART_MAX).then(|| closest[(needed - 1) / 2])
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering::Relaxed;

    use chinwag_membership::Name;

    use super::*;

    const HOUR: u64 = 3_600_000;

    #[derive(Debug)]
    struct HandClock(AtomicU64);

    impl WallClock for HandClock {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Relaxed))
        }
    }

    fn clocks(now: u64) -> (Arc<HandClock>, Clocks) {
        let wall = Arc::new(HandClock(AtomicU64::new(now)));
        (wall.clone(), Clocks::new(wall))
    }

    fn who(name: &str) -> NodeId {
        Name::new(name).unwrap().id()
    }

    /// Draws the conclusion from what these members say: their wall clocks, and the time they go by.
    fn conclude(clocks: &Clocks, members: usize, told: &[(&str, u64, Option<u64>)]) {
        let now = Instant::now();
        let heard = |&(from, wall, agreed)| {
            let by = who(from);
            (by, clocks.heard(now, Told { by, wall, agreed, members }))
        };
        clocks.conclude(now, &told.iter().map(heard).collect(), members);
    }

    #[test]
    fn most_clocks_decide_and_half_of_them_do_not() {
        assert_eq!(majority([0, 3_600_000_000, 400_000], 3), Some(0));
        assert_eq!(majority([0, 3_600_000_000], 2), None);
        assert_eq!(majority([0, 400_000], 5), None, "of the others nothing was heard");
        assert_eq!(majority([0, 1_000_001, 2_000_002], 3), None);
        assert_eq!(majority([7], 0), Some(7));
        assert_eq!(majority([], 0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_to_meet_take_the_time_of_most_and_keep_it_whatever_their_clocks_do() {
        let (wall, clocks) = clocks(HOUR);
        conclude(&clocks, 3, &[("b", 2 * HOUR, None)]);
        assert_eq!((clocks.now(), clocks.agreed()), (HOUR, None), "two that differ");
        assert!(!clocks.is_ready_by(Instant::now()).await, "the third may know");
        conclude(&clocks, 3, &[("b", 2 * HOUR, None), ("c", 2 * HOUR + 300, None)]);
        assert_eq!(clocks.agreed(), Some(2 * HOUR));
        assert!(clocks.is_ready_by(Instant::now()).await);
        assert_eq!(clocks.newly_wrong(who("a")), [(who("a"), -3_600_000)], "its own is the wrong one");
        assert_eq!(clocks.newly_wrong(who("a")), [], "that is said once");

        wall.0.store(9 * HOUR, Relaxed);
        tokio::time::advance(Duration::from_secs(5)).await;
        conclude(&clocks, 3, &[]);
        assert_eq!(clocks.now(), 2 * HOUR + 5000);
    }

    #[tokio::test(start_paused = true)]
    async fn who_comes_later_is_told_the_time_and_who_drifts_is_brought_back() {
        let (_, clocks) = clocks(HOUR);
        conclude(&clocks, 5, &[("b", 5 * HOUR, Some(2 * HOUR))]);
        assert_eq!(clocks.agreed(), Some(2 * HOUR), "one that knows is enough");
        let others = |time| ["b", "c", "d"].map(|member| (member, 0, Some(time)));
        conclude(&clocks, 5, &others(2 * HOUR + 200));
        assert_eq!(clocks.agreed(), Some(2 * HOUR), "that little may be the network's");
        conclude(&clocks, 5, &others(3 * HOUR));
        assert_eq!(clocks.agreed(), Some(3 * HOUR), "as after a machine stood still");
        conclude(&clocks, 5, &others(4 * HOUR)[..1]);
        assert_eq!(clocks.agreed(), None, "one says this, one that");
    }

    #[tokio::test(start_paused = true)]
    async fn two_clocks_that_agree_are_not_most_where_one_of_them_knows_of_more() {
        for (members, agreed) in [(2, Some(HOUR)), (5, None)] {
            let (_, clocks) = clocks(HOUR);
            let told = Told { by: who("b"), wall: HOUR, agreed: None, members };
            let now = Instant::now();
            clocks.conclude(now, &BTreeMap::from([(told.by, clocks.heard(now, told))]), 2);
            assert_eq!(clocks.agreed(), agreed, "of {members}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_doubt_is_settled_by_a_comparison_that_began_after_it() {
        let (_, clocks) = clocks(HOUR);
        let told = Told { by: who("b"), wall: 0, agreed: Some(HOUR), members: 3 };
        let answers = || BTreeMap::from([(told.by, clocks.heard(Instant::now(), told))]);
        let before = Instant::now();
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!clocks.is_confirmed());
        clocks.conclude(before, &answers(), 3);
        assert!(!clocks.is_confirmed());
        clocks.conclude(Instant::now(), &BTreeMap::new(), 3);
        assert!(!clocks.is_confirmed(), "nobody answered");
        clocks.conclude(Instant::now(), &answers(), 3);
        assert!(clocks.is_confirmed());
        tokio::time::advance(CONFIRMED_FOR).await;
        assert!(!clocks.is_confirmed(), "it may have stood still since");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_comparison_does_not_move_a_synchronised_clock() {
        for (peer_is_ahead_by, expected) in [(0, HOUR + 80), (300, HOUR + 420)] {
            let (wall, clocks) = clocks(HOUR);
            let asked = Instant::now();
            // The request waits 80 ms for a handshake, and the response takes no time.
            tokio::time::advance(Duration::from_millis(80)).await;
            wall.0.store(HOUR + 80, Relaxed);
            let time = HOUR + 80 + peer_is_ahead_by;
            let told = Told { by: who("b"), wall: time, agreed: Some(time), members: 3 };
            clocks.conclude(asked, &BTreeMap::from([(told.by, clocks.heard(asked, told))]), 3);
            assert_eq!(clocks.agreed(), Some(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_alone_goes_by_its_own_clock() {
        let (_, alone) = clocks(HOUR);
        conclude(&alone, 1, &[]);
        assert!(alone.is_ready_by(Instant::now()).await);
        let (_, cut_off) = clocks(HOUR);
        conclude(&cut_off, 2, &[("b", 2 * HOUR, None)]);
        assert!(!cut_off.is_ready_by(Instant::now()).await, "there may be others, whom it has not met yet");
        tokio::time::advance(ALONE_AFTER).await;
        conclude(&cut_off, 3, &[]);
        assert!(cut_off.is_ready_by(Instant::now()).await);
        assert_eq!((cut_off.now(), cut_off.agreed()), (HOUR, None));
    }
}
