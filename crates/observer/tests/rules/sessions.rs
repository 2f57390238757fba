//! Sessions on the same stage. Where a session is refused, a plain read beside it shows what it was kept from.

use std::time::Duration;

use chinwag_client::Consistency::{All, One};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, Guarantees, RequestError, Session, SessionToken};
use tokio::time::sleep;

use crate::stage::{ALL, Stage};

/// What a token has besides floors.
const BARE_BYTES_MAX: usize = 36;

impl Stage {
    fn plain(&self, member: char) -> Client {
        self.client(member).primaries(false)
    }

    fn resume(&self, member: char, token: &SessionToken) -> Session {
        self.plain(member).resume(token.to_string().parse().unwrap())
    }

    /// The token of a new session that has written a key, once its coordinator has given up on whom it cannot reach.
    async fn written(&self, through: char, key: &'static str) -> SessionToken {
        let mut session = self.plain(through).session(Guarantees::CAUSAL);
        session.put(key, "value").consistency(One).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        session.token()
    }

    async fn sees(
        &self,
        through: char,
        token: &SessionToken,
        key: &'static str,
    ) -> Result<bool, RequestError> {
        Ok(!self.resume(through, token).get(key).consistency(One).await?.siblings.is_empty())
    }

    async fn is_stale(&self, through: char, key: &'static str) -> bool {
        self.plain(through).get(key).local(true).await.unwrap().siblings.is_empty()
    }

    /// The token after ten more seconds of reading.
    async fn aged(&self, through: char, token: &SessionToken) -> SessionToken {
        let mut session = self.resume(through, token);
        for _ in 0..10 {
            sleep(Duration::from_secs(1)).await;
            session.get("key").consistency(One).await.unwrap();
        }
        session.token()
    }
}

#[track_caller]
fn assert_not_met<T: std::fmt::Debug>(answer: &Result<T, RequestError>, words: &[&str]) {
    let Err(RequestError::DependencyNotMet(said)) = answer else { panic!("{answer:?}") };
    assert!(words.iter().all(|it| said.contains(it)), "{said}");
}

#[tokio::test(start_paused = true)]
async fn who_moves_across_a_cut_gets_an_error_and_after_the_heal_its_value() {
    let s = Stage::new(false).await;
    s.cut("a", ALL);
    let token = s.written('a', "key").await;
    assert!(s.is_stale('b', "key").await);
    assert_not_met(&s.sees('b', &token, "key").await, &["version ", ":1 of partition 0", "b: it is behind"]);
    assert!(s.sees('a', &token, "key").await.unwrap());
    s.cut_only("", "").await;
    assert_not_met(&s.resume('b', &token).get("key").local(true).await, &["b: it is behind"]);
    assert!(s.is_stale('b', "key").await, "a local read has asked nobody");
    let value = s.resume('b', &token).get("key").consistency(One).await.unwrap();
    assert!(value.siblings.len() == 1 && value.waited.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_last_writer_wins_read_does_not_wait_for_versions_that_have_lost() {
    let s = Stage::new(false).await;
    s.create_bucket(BucketKind::Lww, None).await;
    s.cut_only("a", ALL).await;
    let [a, b] = ['a', 'b'].map(|node| s.plain(node).bucket("bucket").consistency(One));
    for guarantees in [Guarantees::CAUSAL, Guarantees::READ_YOUR_WRITES] {
        let mut session = a.session(guarantees);
        session.put("key", "at a").await.unwrap();
        session.put("only at a", "value").await.unwrap();
        let mut session = b.resume(session.token());
        session.put("key", "at b").await.unwrap();
        session.put("later", "value").await.unwrap();
        for mut reader in [b.resume(session.token()), b.session(Guarantees::CAUSAL)] {
            assert_eq!(reader.get("key").await.unwrap().siblings[0].value, "at b");
            assert_not_met(&reader.get("only at a").await, &["a: it cannot be reached"]);
        }
        b.put("key", "by another client").await.unwrap();
        assert_eq!(session.get("key").await.unwrap().siblings[0].value, "by another client");
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_writer_wins_read_waits_for_a_later_version() {
    let s = Stage::new(false).await;
    s.create_bucket(BucketKind::Lww, None).await;
    s.cut_only("a", ALL).await;
    let [a, b] = ['a', 'b'].map(|node| s.plain(node).bucket("bucket").consistency(One));
    let mut session = b.session(Guarantees::CAUSAL);
    session.put("key", "at b").await.unwrap();
    let mut session = a.resume(session.token());
    session.put("key", "at a").await.unwrap();
    assert_not_met(&b.resume(session.token()).get("key").await, &["a: it cannot be reached"]);
}

#[tokio::test(start_paused = true)]
async fn who_has_seen_the_comment_sees_the_photo() {
    let s = Stage::new(false).await;
    s.cut_only("a", ALL).await;
    s.written('a', "photo").await;
    let mut bob = s.plain('a').session(Guarantees::CAUSAL);
    assert_eq!(bob.get("photo").consistency(One).await.unwrap().siblings.len(), 1);
    s.resume('b', &bob.token()).put("comment", "nice").consistency(One).await.expect("writes never wait");
    assert!(!s.is_stale('b', "comment").await && s.is_stale('b', "photo").await);
    // Both keys are of one partition, so the comment itself is held back.
    let mut carol = s.plain('b').session(Guarantees::CAUSAL);
    assert_not_met(&carol.get("comment").consistency(One).await, &["a: it cannot be reached"]);
    s.cut_only("", "").await;
    assert!(s.is_stale('b', "photo").await);
    for key in ["comment", "photo"] {
        assert_eq!(carol.get(key).consistency(One).await.unwrap().siblings.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn what_the_coordinator_cannot_reach_is_pulled() {
    let s = Stage::new(false).await;
    s.cut_only("a", ALL).await;
    let token = s.written('a', "key").await;
    s.cut_only("a", "d").await;
    assert!(s.misses('d', One).await);
    assert!(s.sees('d', &token, "key").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_version_beyond_a_gap_does_not_close_it() {
    let mut s = Stage::new(false).await;
    s.cut_only("a", ALL).await;
    let token = s.written('a', "key").await;
    s.cut_only("", "").await;
    s.plain('a').put("later", "value").consistency(All).await.unwrap();
    s.crash("a").await;
    assert_not_met(&s.sees('b', &token, "key").await, &[":1 of"]);
    s.start("a").await;
    assert!(s.sees('b', &token, "key").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_floor_is_dropped_once_all_owners_have_it_and_a_wiped_one_does_not_answer() {
    let mut s = Stage::new(true).await;
    s.cut("c", "ab");
    let token = s.aged('a', &s.written('a', "key").await).await;
    assert!(token.size() > BARE_BYTES_MAX);
    s.cut_only("", "").await;
    let token = s.aged('d', &token).await;
    assert!(token.size() <= BARE_BYTES_MAX, "{token:?}");
    s.cut("c", "ab");
    s.wipe("c").await;
    assert!(s.is_stale('c', "key").await);
    assert_not_met(&s.resume('c', &token).get("key").local(true).await, &["a complete copy", "being filled"]);
    s.sees('c', &token, "key").await.unwrap_err();
    s.cut_only("", "").await;
    assert!(s.sees('c', &token, "key").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_former_owner_behind_a_cut_does_not_answer_for_a_floor_that_was_dropped() {
    let s = Stage::new(false).await;
    s.cut_only("a", ALL).await;
    s.change("", "", "a").await;
    let token = s.aged('b', &s.written('b', "key").await).await;
    assert!(token.size() <= BARE_BYTES_MAX && s.misses('a', One).await);
    assert_not_met(&s.sees('a', &token, "key").await, &["the ring of epoch"]);
}

#[tokio::test(start_paused = true)]
async fn a_write_is_lost_when_no_member_has_it_and_stays_so_until_that_is_accepted() {
    let mut s = Stage::new(false).await;
    s.cut_only("a", ALL).await;
    let token = s.written('a', "key").await;
    s.crash("a").await;
    assert_not_met(&s.sees('b', &token, "key").await, &[]);
    assert_not_met(&s.resume('b', &token).get("key").accept_loss(true).await, &[]);
    s.change("", "", "a").await;
    for through in ['b', 'f'] {
        let answer = s.sees(through, &token, "key").await;
        assert!(matches!(answer, Err(RequestError::DependencyLost(_))), "{answer:?}");
    }
    assert_eq!(s.resume('b', &token).get("key").accept_loss(true).await.unwrap().siblings, []);
    s.crash("f").await;
    s.start("f").await;
    assert!(s.aged('f', &token).await.size() <= BARE_BYTES_MAX, "all members know, also after a restart");
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_stays_until_what_it_depends_on_is_everywhere() {
    let s = Stage::new(false).await;
    let settings = BucketSettings { name: "two".to_owned(), n: Some(2), ..BucketSettings::default() };
    s.client('1').create_bucket(settings).await.unwrap();
    s.cut_only("c", "ab").await;
    let (two, token) = (s.plain('a').bucket("two"), s.written('a', "photo").await);
    let context = two.put("hidden", "yes").await.unwrap().context;
    two.resume(token).delete("hidden", context).await.unwrap();
    let tombstones = async || {
        for _ in 0..3 {
            two.repair().await.unwrap();
            sleep(Duration::from_secs(5)).await;
        }
        s.nodes[&'a'].tombstones()
    };
    assert_eq!(tombstones().await, 1);
    let mut reader = two.session(Guarantees::CAUSAL);
    assert_eq!(reader.get("hidden").await.unwrap().siblings, []);
    assert_not_met(&s.sees('c', &reader.token(), "photo").await, &[]);
    s.cut_only("", "").await;
    assert_eq!(tombstones().await, 0);
}

#[tokio::test(start_paused = true)]
async fn reads_that_wait_leave_room_for_writes() {
    let s = Stage::new(false).await;
    s.cut_only("a", ALL).await;
    let (token, b, mut reads) = (s.written('a', "key").await, s.plain('b'), tokio::task::JoinSet::new());
    for mut session in std::iter::repeat_with(|| b.resume(token.clone())).take(600) {
        reads.spawn(async move { session.get("key").timeout(Duration::from_secs(60)).await });
    }
    sleep(Duration::from_secs(1)).await;
    b.put("other", "value").await.unwrap();
    assert_not_met(&reads.join_next().await.unwrap().unwrap(), &[]);
}
