//! Tests of session guarantees. Where a session's read is rejected, a plain read shows the stale result that
//! the session was protected from.

use std::assert_matches;
use std::time::Duration;

use chinwag_client::Consistency::{All, One};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, ErrorCode, ErrorResponse, Guarantees, RequestError, Session, SessionToken};
use tokio::time::sleep;

use super::test_cluster::{ALL, ScriptedCluster};

/// The maximum size of a session token without dependencies.
const MAX_EMPTY_TOKEN_BYTES: usize = 36;

impl ScriptedCluster {
    fn plain(&self, node: char) -> Client {
        self.client(node).strict(false)
    }

    fn resume(&self, node: char, token: &SessionToken) -> Session {
        self.plain(node).resume(token.to_string().parse().unwrap())
    }

    /// Writes a key in a new session. Returns the session's token after the coordinator has given up on
    /// unreachable replicas.
    async fn token_after_write(&self, coordinator: char, key: &'static str) -> SessionToken {
        let mut session = self.plain(coordinator).session(Guarantees::CAUSAL);
        session.put(key, "value").consistency(One).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        session.token()
    }

    async fn sees(
        &self,
        coordinator: char,
        token: &SessionToken,
        key: &'static str,
    ) -> Result<bool, RequestError> {
        Ok(!self.resume(coordinator, token).get(key).consistency(One).await?.siblings.is_empty())
    }

    async fn is_stale(&self, coordinator: char, key: &'static str) -> bool {
        self.plain(coordinator).get(key).local(true).await.unwrap().siblings.is_empty()
    }

    /// Returns the token after ten more seconds of reads.
    async fn token_after_reads(&self, coordinator: char, token: &SessionToken) -> SessionToken {
        let mut session = self.resume(coordinator, token);
        for _ in 0..10 {
            sleep(Duration::from_secs(1)).await;
            session.get("key").consistency(One).await.unwrap();
        }
        session.token()
    }
}

#[track_caller]
fn assert_not_met<T: std::fmt::Debug>(result: &Result<T, RequestError>, words: &[&str]) {
    let Err(RequestError::Response(ErrorResponse { code: ErrorCode::DependencyNotMet, message, .. })) =
        result
    else {
        panic!("{result:?}")
    };
    assert!(words.iter().all(|word| message.contains(word)), "{message}");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn session_crossing_a_network_partition_fails_until_the_heal() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.partition("a", ALL);
    let token = cluster.token_after_write('a', "key").await;
    assert!(cluster.is_stale('b', "key").await);
    assert_not_met(
        &cluster.sees('b', &token, "key").await,
        &["version ", ":1 of partition 0", "b: replica is not up to date"],
    );
    assert!(cluster.sees('a', &token, "key").await.unwrap());
    cluster.partition_only("", "").await;
    assert_not_met(
        &cluster.resume('b', &token).get("key").local(true).await,
        &["b: replica is not up to date"],
    );
    assert!(cluster.is_stale('b', "key").await, "a local read has asked nobody");
    let value = cluster.resume('b', &token).get("key").consistency(One).await.unwrap();
    assert!(value.siblings.len() == 1 && value.waited.is_some());
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_last_writer_wins_read_does_not_wait_for_versions_that_have_lost() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.create_bucket(BucketKind::Lww, None).await;
    cluster.partition_only("a", ALL).await;
    let [a, b] = ['a', 'b'].map(|node| cluster.plain(node).bucket("bucket").consistency(One));
    for guarantees in [Guarantees::CAUSAL, Guarantees::READ_YOUR_WRITES] {
        let mut session = a.session(guarantees);
        session.put("key", "at a").await.unwrap();
        session.put("only at a", "value").await.unwrap();
        let mut session = b.resume(session.token());
        session.put("key", "at b").await.unwrap();
        session.put("later", "value").await.unwrap();
        for mut reader in [b.resume(session.token()), b.session(Guarantees::CAUSAL)] {
            assert_eq!(reader.get("key").await.unwrap().siblings[0].value, "at b");
            assert_not_met(&reader.get("only at a").await, &["a: node is unreachable"]);
        }
        b.put("key", "by another client").await.unwrap();
        assert_eq!(session.get("key").await.unwrap().siblings[0].value, "by another client");
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_last_writer_wins_read_waits_for_a_later_version() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.create_bucket(BucketKind::Lww, None).await;
    cluster.partition_only("a", ALL).await;
    let [a, b] = ['a', 'b'].map(|node| cluster.plain(node).bucket("bucket").consistency(One));
    let mut session = b.session(Guarantees::CAUSAL);
    session.put("key", "at b").await.unwrap();
    let mut session = a.resume(session.token());
    session.put("key", "at a").await.unwrap();
    assert_not_met(&b.resume(session.token()).get("key").await, &["a: node is unreachable"]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn reader_of_a_comment_sees_the_photo_it_depends_on() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    cluster.token_after_write('a', "photo").await;
    let mut bob = cluster.plain('a').session(Guarantees::CAUSAL);
    assert_eq!(bob.get("photo").consistency(One).await.unwrap().siblings.len(), 1);
    cluster
        .resume('b', &bob.token())
        .put("comment", "nice")
        .consistency(One)
        .await
        .expect("writes never wait");
    assert!(!cluster.is_stale('b', "comment").await && cluster.is_stale('b', "photo").await);
    // Both keys are in one partition, so even the read of the comment waits.
    let mut carol = cluster.plain('b').session(Guarantees::CAUSAL);
    assert_not_met(&carol.get("comment").consistency(One).await, &["a: node is unreachable"]);
    cluster.partition_only("", "").await;
    assert!(cluster.is_stale('b', "photo").await);
    for key in ["comment", "photo"] {
        assert_eq!(carol.get(key).consistency(One).await.unwrap().siblings.len(), 1);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn dependency_unreachable_from_the_coordinator_is_pulled_by_a_replica() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    let token = cluster.token_after_write('a', "key").await;
    cluster.partition_only("a", "d").await;
    assert!(cluster.misses('d', One).await);
    assert!(cluster.sees('d', &token, "key").await.unwrap());
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_version_beyond_a_gap_does_not_close_it() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    let token = cluster.token_after_write('a', "key").await;
    cluster.partition_only("", "").await;
    cluster.plain('a').put("later", "value").consistency(All).await.unwrap();
    cluster.crash("a").await;
    assert_not_met(&cluster.sees('b', &token, "key").await, &[":1 of"]);
    cluster.start("a").await;
    assert!(cluster.sees('b', &token, "key").await.unwrap());
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn stable_dependency_is_dropped_and_a_wiped_replica_does_not_serve_it() {
    let mut cluster = ScriptedCluster::new(true).await;
    cluster.partition("c", "ab");
    let token = cluster.token_after_reads('a', &cluster.token_after_write('a', "key").await).await;
    assert!(token.size() > MAX_EMPTY_TOKEN_BYTES);
    cluster.partition_only("", "").await;
    let token = cluster.token_after_reads('d', &token).await;
    assert!(token.size() <= MAX_EMPTY_TOKEN_BYTES, "{token:?}");
    cluster.partition("c", "ab");
    cluster.wipe("c").await;
    assert_not_met(
        &cluster.resume('c', &token).get("key").local(true).await,
        &["a complete replica", "lost its data directory"],
    );
    cluster.sees('c', &token, "key").await.unwrap_err();
    cluster.partition_only("", "").await;
    assert!(cluster.sees('c', &token, "key").await.unwrap());
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn partitioned_former_owner_does_not_serve_a_dropped_dependency() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    cluster.change("", "", "a").await;
    let token = cluster.token_after_reads('b', &cluster.token_after_write('b', "key").await).await;
    assert!(token.size() <= MAX_EMPTY_TOKEN_BYTES && cluster.misses('a', One).await);
    assert_not_met(&cluster.sees('a', &token, "key").await, &["ring epoch"]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn dependency_on_no_node_is_reported_lost_until_the_loss_is_accepted() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    let token = cluster.token_after_write('a', "key").await;
    cluster.crash("a").await;
    assert_not_met(&cluster.sees('b', &token, "key").await, &[]);
    assert_not_met(&cluster.resume('b', &token).get("key").accept_loss(true).await, &[]);
    cluster.change("", "", "a").await;
    for coordinator in ['b', 'f'] {
        let result = cluster.sees(coordinator, &token, "key").await;
        assert_matches!(&result, Err(error) if error.code() == ErrorCode::DependencyLost);
    }
    assert_eq!(cluster.resume('b', &token).get("key").accept_loss(true).await.unwrap().siblings, []);
    cluster.crash("f").await;
    cluster.start("f").await;
    assert!(
        cluster.token_after_reads('f', &token).await.size() <= MAX_EMPTY_TOKEN_BYTES,
        "all members know, also after a restart"
    );
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn tombstone_is_kept_until_its_dependencies_are_stable() {
    let cluster = ScriptedCluster::new(false).await;
    let settings = BucketSettings {
        name: "two".to_owned(),
        n: Some(2),
        delete_retention: Some(Duration::ZERO),
        ..BucketSettings::default()
    };
    cluster.client('1').admin().create_bucket(settings).await.unwrap();
    cluster.partition_only("c", "ab").await;
    let two = cluster.plain('a').bucket("two");
    let token = cluster.token_after_write('a', "photo").await;
    let context = two.put("hidden", "yes").await.unwrap().context;
    two.resume(token).delete("hidden", context).await.unwrap();
    let tombstones = async || {
        for _ in 0..3 {
            two.admin().repair().await.unwrap();
            sleep(Duration::from_secs(5)).await;
        }
        cluster.node('a').tombstones()
    };
    assert_eq!(tombstones().await, 1);
    let mut reader = two.session(Guarantees::CAUSAL);
    assert_eq!(reader.get("hidden").await.unwrap().siblings, []);
    assert_not_met(&cluster.sees('c', &reader.token(), "photo").await, &[]);
    cluster.partition_only("", "").await;
    assert_eq!(tombstones().await, 0);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn waiting_reads_do_not_starve_writes() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    let token = cluster.token_after_write('a', "key").await;
    let b = cluster.plain('b');
    let mut reads = tokio::task::JoinSet::new();
    for mut session in std::iter::repeat_with(|| b.resume(token.clone())).take(600) {
        reads.spawn(async move { session.get("key").timeout(Duration::from_secs(60)).await });
    }
    sleep(Duration::from_secs(1)).await;
    b.put("other", "value").await.unwrap();
    assert_not_met(&reads.join_next().await.unwrap().unwrap(), &[]);
}
