//! Calibrates the nodes' metrics. The tests plant events in a simulated cluster, and read the Prometheus
//! text.

mod fixture;
mod verdicts;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::auth::{CredentialKind, CredentialSettings};
use chinwag_client::wire::MemberState;
use chinwag_client::{EndpointKind, ErrorCode, Guarantees};
use chinwag_fuzz_net::{ClockOffset, NodeSelector};
use chinwag_node::membership::ReplicationFactor;
use chinwag_node::storage::{
    Actor, BucketId, ColumnFamily, Content, Dot, DotSet, KeyState, StoreKey, WriteBatch,
};
use chinwag_node::{Bucket, BucketKind, Buckets, Config};
use fixture::{Fixture, PARTITIONS};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::table::Known::{Between, Exactly, WithinPercent};

fn default_settings(_: &mut Config) {}

fn without_background_repair(config: &mut Config) {
    config.repair.anti_entropy = None;
    config.repair.hinted_handoff = false;
}

async fn until_c_is_down(fixture: &Fixture) {
    fixture
        .until("c is down", |fixture| {
            fixture.node("a").members().iter().any(|it| it.state == MemberState::Down)
        })
        .await;
}

#[test]
fn request_metrics_match_the_requests() {
    let configure: fn(&mut Config) = |config| config.limits.memory = 64 << 20;
    Fixture::run("node-requests", configure, async |fixture| {
        let all = fixture.client("a", All);
        for _ in 0..3 {
            all.put("siblings", vec![0; 2000]).await.unwrap();
        }
        all.bucket("missing").get("key").await.unwrap_err();
        fixture.begin_case("a", "Three blind puts of one key").await;
        fixture.expect("requests_total put ok", Exactly(3.0));
        fixture.expect("storage_siblings_max", Exactly(3.0));
        fixture.expect("storage_conflicts default", Exactly(1.0));
        fixture.begin_case("b", "Two puts beside large siblings").await;
        fixture.expect("storage_deltas_total", Exactly(2.0));
        fixture.begin_case("a", "A get in a missing bucket").await;
        fixture.expect("requests_total get invalid", Exactly(1.0));

        let reader = fixture.client("b", One);
        reader.get("key").await.unwrap();
        fixture.delay_links(200);
        fixture.reset_counters("a").await;
        all.get("key").await.unwrap();
        fixture.begin_case("a", "A get at `all` over links of 200 ms").await;
        fixture.expect("request_duration_seconds_sum get", WithinPercent(0.4, 2.0));
        fixture.expect("request_duration_seconds_bucket get 0.25", Exactly(0.0));
        fixture.expect("request_duration_seconds_bucket get 0.5", Exactly(1.0));

        let mut writer = fixture.client("a", One).session(Guarantees::READ_YOUR_WRITES);
        writer.put("key", "value").await.unwrap();
        sleep(Duration::from_millis(100)).await;
        let mut session = reader.resume(writer.token());
        let stale = reader.get("key").staleness(true).into_future();
        let (stale, waited) = tokio::join!(biased; stale, session.get("key").into_future());
        assert!(!stale.unwrap().exists() && waited.unwrap().exists());
        fixture.begin_case("b", "A get 100 ms after a put that is still in flight").await;
        fixture.expect("stale_read_age_seconds_sum", WithinPercent(0.1, 5.0));
        fixture.begin_case("b", "A session waits for that put").await;
        fixture.expect("requests_waited_total", Exactly(1.0));

        fixture.reset_counters("a").await;
        let put = |key: u32| all.put(key.to_string(), vec![0; 100_000]).timeout(Duration::from_millis(500));
        let results = join_all((0..24).map(|key| put(key).into_future())).await;
        let errors = results.into_iter().filter_map(Result::err);
        let rejected = errors.filter(|error| error.code() == ErrorCode::Overloaded).count() as f64;
        assert!(rejected > 0.0);
        fixture.begin_case("a", "Overload errors that the client counted").await;
        fixture.expect("transport_requests_rejected_total", Exactly(rejected));
        fixture.expect("requests_total put unavailable", Exactly(rejected));

        let all = fixture.client("c", All);
        join_all((0..100).map(|_| all.get("key").into_future())).await;
        fixture.begin_case("c", "100 concurrent gets").await;
        fixture.expect("queue_high_water requests", Exactly(100.0));
        join_all((0..600).map(|_| all.get("key").into_future())).await;
        let peak = fixture.value("c", "queue_high_water requests").await;
        fixture.begin_case("c", "The peak during 600 concurrent gets").await;
        fixture.expect("queue_bound requests", Exactly(peak));
    });
}

#[test]
fn metrics_of_bounded_reads_match_the_reads() {
    Fixture::run("node-bounded", default_settings, async |fixture| {
        let client = fixture.client("a", Quorum).strict(true).max_staleness(Duration::from_millis(400));
        for _ in 0..4 {
            client.get("key").await.unwrap();
            sleep(Duration::from_millis(240)).await;
        }
        fixture.begin_case("a", "Four gets within 400 ms, of which the first has no proof yet").await;
        fixture.expect("bounded_reads_total quorum", Exactly(1.0));
        fixture.expect("bounded_reads_total replica", Exactly(3.0));
        fixture.expect("reads_total default bounded unverified", Exactly(3.0));
        fixture.begin_case("a", "Two peers are asked every 100 ms, for 960 ms").await;
        fixture.expect("safe_time_requests_total", Exactly(20.0));
    });
}

#[test]
fn link_metrics_match_a_cut() {
    Fixture::run("node-links", default_settings, async |fixture| {
        let [b, c] = ["b", "c"].map(|name| NodeSelector::nodes([name.to_owned()]));
        fixture.cluster.network().block(&b, &c);
        sleep(Duration::from_secs(15)).await;
        fixture.begin_case("b", "One of the node's two links is cut").await;
        fixture.expect("links failing", Exactly(1.0));
        fixture.expect("links healthy", Exactly(1.0));
    });
}

#[test]
fn membership_and_hint_metrics_match_an_outage() {
    let configure: fn(&mut Config) = |config| config.repair.anti_entropy = None;
    Fixture::run("node-outage", configure, async |fixture| {
        let sent = f64::from(*fixture.probes["a"].datagrams_sent.lock());
        let received = f64::from(*fixture.probes["a"].datagrams_received.lock());
        fixture.begin_case("a", "Datagrams that a tap counted").await;
        fixture.expect("transport_datagrams_total sent", Exactly(sent));
        fixture.expect("transport_datagrams_total received", Exactly(received));
        fixture.begin_case("a", "Three healthy nodes").await;
        fixture.expect("membership_members alive", Exactly(3.0));
        fixture.expect("membership_health", Exactly(0.0));
        fixture.expect("ready", Exactly(1.0));
        fixture.expect("clock_agreed", Exactly(1.0));
        let incarnation = fixture.value("c", "membership_incarnation").await;
        fixture.cluster.network().partition([vec!["a", "b"], vec!["c"]]);
        until_c_is_down(fixture).await;
        fixture.begin_case("a", "One node is isolated").await;
        fixture.expect("membership_members down", Exactly(1.0));
        fixture.expect("membership_events_total down", Exactly(1.0));
        fixture.expect("ring_members_unreachable", Exactly(1.0));
        fixture.begin_case("c", "The isolated node; the maximum is 8").await;
        fixture.expect("membership_health", Between(1.0, 8.0));
        fixture.write_keys(10, Quorum).await;
        sleep(Duration::from_millis(20_500)).await;
        fixture.begin_case("a", "The node missed ten puts of 1,000 bytes 20 s ago").await;
        fixture.expect("hints_stored c", Exactly(10.0));
        fixture.expect("hints_stored_bytes c", Between(10_000.0, 12_000.0));
        fixture.expect("hints_oldest_age_seconds c", Exactly(20.0));
        fixture.expect("hints_due", Exactly(0.0));

        fixture.probes["c"].rejects_writes.store(true, Relaxed);
        fixture.cluster.network().heal();
        fixture.until("c is back", |fixture| fixture.node("a").alive_members().len() == 3).await;
        fixture.begin_case("a", "The node is back, and rejects writes").await;
        fixture.expect("hints_due", Exactly(10.0));
        fixture.begin_case("c", "The node is back, and rejects writes").await;
        fixture.expect("storage_writable", Exactly(0.0));
        fixture.begin_case("c", "The node has refuted one failure").await;
        fixture.expect("membership_incarnation", Exactly(incarnation + 1.0));
        fixture.probes["c"].rejects_writes.store(false, Relaxed);
        fixture.until("the hints are delivered", |fixture| fixture.node("a").deliverable_hints() == 0).await;
        fixture.begin_case("a", "The node accepts writes again").await;
        fixture.expect("hints_delivered_total", Exactly(10.0));
        fixture.begin_case("c", "The node accepts writes again").await;
        fixture.expect("storage_writable", Exactly(1.0));
        fixture.expect("storage_keys", Exactly(10.0));

        fixture.cluster.set_clock("c", ClockOffset::from_nanos(-7_000_000_000));
        sleep(Duration::from_secs(20)).await;
        fixture.begin_case("a", "A clock was set back by 7 s, 20 s ago").await;
        fixture.expect("clock_offset_seconds c behind", WithinPercent(7.0, 0.1));
        fixture.cluster.network().partition([vec!["a", "b", "c"], vec!["d"]]);
        fixture.start("d").await;
        fixture.begin_case("d", "A new node cannot reach the cluster").await;
        fixture.expect("ready", Exactly(0.0));
        fixture.expect("clock_agreed", Exactly(0.0));
    });
}

#[test]
fn repair_metrics_match_the_missing_keys() {
    Fixture::run("node-repair", without_background_repair, async |fixture| {
        fixture.cluster.network().partition([vec!["a", "b"], vec!["c"]]);
        until_c_is_down(fixture).await;
        fixture.write_keys(10, Quorum).await;
        fixture.cluster.network().heal();
        fixture.until_stable().await;
        let all = fixture.client("c", All);
        for key in ["0", "1", "2", "2"] {
            all.get(key).timeout(Duration::from_secs(30)).await.unwrap();
        }
        fixture.begin_case("c", "A replica lacks ten keys, of which three are read").await;
        fixture.expect("repair_read_repairs_total", Exactly(3.0));

        fixture.reset_counters("c").await;
        fixture.probes["c"].streams.lock().clear();
        all.admin().repair().await.unwrap();
        let mut bytes = 0.0;
        let mut round_trips = 0.0;
        for stream in fixture.probes["c"].streams.lock().iter() {
            let frames = stream.0.lock();
            if frames.first().is_some_and(|&(is_sent, _)| is_sent) {
                bytes += frames.iter().map(|&(_, length)| length as f64).sum::<f64>();
                round_trips += frames.windows(2).filter(|pair| pair[0].0 && !pair[1].0).count() as f64;
            }
        }
        fixture.begin_case("c", "The replica then repairs with both peers").await;
        fixture.expect("repair_keys_total", Exactly(7.0));
        fixture.expect("repair_rounds_total", Exactly(2.0));
        fixture.begin_case("c", "The frames of that repair, as a tap counted them").await;
        fixture.expect("repair_bytes_total", Exactly(bytes));
        fixture.expect("repair_round_trips_total", Exactly(round_trips));
        all.admin().repair().await.unwrap();
        sleep(Duration::from_millis(30_500)).await;
        fixture.begin_case("c", "The last repair was 30 s ago").await;
        fixture.expect("anti_entropy_oldest_clean_age_seconds", Exactly(30.0));
    });
}

#[test]
fn background_metrics_match_a_slow_repair() {
    Fixture::run("node-background", without_background_repair, async |fixture| {
        // Makes the node c miss 160 incompressible values of 1,000 bytes.
        let miss_writes = async |fixture: &mut Fixture, prefix: &str| {
            fixture.cluster.network().partition([vec!["a", "b"], vec!["c"]]);
            until_c_is_down(fixture).await;
            for key in 0..160 {
                let mut value = vec![0; 1000];
                fixture.cluster.rng().fill(&mut value[..]);
                fixture.client("a", Quorum).put(format!("{prefix}{key}"), value).await.unwrap();
            }
            fixture.cluster.network().heal();
            fixture.until_stable().await;
            // A connection attempt from the time of the network partition may still have to time out.
            let reconnect = async { while fixture.client("c", All).get("key").await.is_err() {} };
            tokio::time::timeout(Duration::from_secs(30), reconnect).await.unwrap();
            fixture.reset_counters("c").await;
        };
        let client = fixture.client("c", One);
        miss_writes(fixture, "first").await;
        fixture.probes["c"].writes_slowly.store(true, Relaxed);
        fixture.node("a").set_repair_bandwidth(40_000);
        client.admin().repair().await.unwrap();
        fixture.begin_case("c", "A repair writes 160 keys, for 1 ms each").await;
        fixture.expect("background_work_seconds_total", Exactly(0.16));
        fixture.expect("background_throttled_seconds_total requests", Exactly(0.0));
        fixture.begin_case("a", "The peer sends their 160,000 bytes at 40,000 a second").await;
        fixture.expect("background_throttled_seconds_total bandwidth", WithinPercent(4.0, 10.0));

        fixture.node("a").set_repair_bandwidth(u64::MAX);
        fixture.probes["c"].writes_slowly.store(false, Relaxed);
        miss_writes(fixture, "second").await;
        fixture.probes["c"].writes_slowly.store(true, Relaxed);
        let requests = async {
            loop {
                join_all((0..20).map(|_| client.get("key").local(true).into_future())).await;
                sleep(Duration::from_millis(5)).await;
            }
        };
        let repair = async {
            sleep(Duration::from_secs(3)).await;
            client.admin().repair().await.unwrap();
        };
        tokio::select! {
            biased;
            () = repair => {}
            never = requests => never,
        }
        fixture.begin_case("c", "Such a repair gets a tenth of a busy node's time").await;
        fixture.expect("background_throttled_seconds_total requests", WithinPercent(1.44, 10.0));
    });
}

#[test]
fn metrics_of_late_clients_match_planted_conflicts_deletes_and_stalls() {
    let configure: fn(&mut Config) = |config| {
        let default = Bucket { delete_retention: Duration::from_secs(60), ..Bucket::new("default") };
        config.buckets =
            Buckets::new([default, Bucket { kind: BucketKind::Lww, ..Bucket::new("lww") }]).unwrap();
    };
    Fixture::run("node-late-clients", configure, async |fixture| {
        let all = fixture.client("a", All);
        fixture.write_keys(60, All).await;
        fixture.write_keys(50, All).await;
        fixture.begin_case("b", "50 of 60 keys get a second value").await;
        fixture.expect("storage_conflicts default", Exactly(50.0));
        for key in 0..20 {
            all.resolve_conflict(key.to_string(), |_| Ok(None)).await.unwrap();
        }
        sleep(Duration::from_secs(50)).await;
        fixture.begin_case("b", "20 of them were deleted 50 s ago, with a retention of 60 s").await;
        fixture.expect("storage_conflicts default", Exactly(30.0));
        fixture.expect("storage_retained_deletes default", Exactly(20.0));
        fixture.expect("storage_tombstones", Exactly(0.0));
        sleep(Duration::from_secs(120)).await;
        fixture.begin_case("b", "Two minutes later").await;
        fixture.expect("storage_retained_deletes default", Exactly(0.0));
        fixture.expect("storage_keys", Exactly(40.0));

        fixture.cluster.pause("a", Duration::from_secs(2));
        all.bucket("lww").put_many(["1", "2", "3"].map(|key| (key, "value", None))).await.unwrap_err();
        sleep(Duration::from_secs(3)).await;
        fixture.begin_case("a", "Three `lww` puts wait during a pause of 2 s").await;
        fixture.expect("transport_stalled_writes_total", Exactly(3.0));
    });
}

#[test]
fn scrub_progress_matches_the_partitions_of_the_keys() {
    Fixture::run("node-scrub", default_settings, async |fixture| {
        // The MD5 hashes of "0", "1" and "2" begin with the digit c, and that of "3" with the digit e.
        fixture.write_keys(4, All).await;
        while fixture.node("b").store().scrub(1).unwrap().keys_in_pass.is_some() {}
        for (case, remaining) in [
            ("The partition with three of four keys is scrubbed", 1.0),
            ("The other partition is scrubbed", 0.0),
        ] {
            fixture.node("b").store().scrub(1).unwrap();
            fixture.begin_case("b", case).await;
            fixture.expect("scrub_keys_remaining", Exactly(remaining));
        }
    });
}

#[test]
fn storage_metrics_match_planted_deletes_and_corruption() {
    Fixture::run("node-storage", default_settings, async |fixture| {
        let all = fixture.client("a", All);
        fixture.write_keys(1, All).await;
        fixture.node("b").store().scrub(1).unwrap();
        fixture.reset_counters("b").await;
        fixture.node("b").store().scrub(6).unwrap();
        fixture.begin_case("b", "The only key is scrubbed six times").await;
        fixture.expect("scrub_keys_total", Exactly(6.0));
        fixture.expect("scrub_rounds_total", Exactly(6.0));

        let registers = all.bucket("registers");
        registers.write("key", "value").await.unwrap();
        registers.delete_register("key").await.unwrap();
        fixture.begin_case("a", "A register is written (prepare, accept) and deleted (accept)").await;
        fixture.expect("register_rounds_total", Exactly(3.0));
        fixture.write_keys(5, All).await;
        for key in ["1", "2", "3", "4"] {
            all.delete(key, all.get(key).await.unwrap().context).await.unwrap();
        }
        fixture.begin_case("a", "Four of five keys are deleted").await;
        fixture.expect("storage_keys", Exactly(5.0));
        fixture.expect("storage_tombstones", Exactly(4.0));
        sleep(Duration::from_secs(120)).await;
        fixture.begin_case("a", "Two minutes later").await;
        fixture.expect("storage_keys", Exactly(1.0));
        fixture.expect("storage_tombstones", Exactly(0.0));
        fixture.expect("storage_tombstones_purged_total", Exactly(4.0));
        fixture.expect("register_purged_total", Exactly(1.0));

        let dot = all.put("0", "sibling").await.unwrap().dot;
        let key = StoreKey::new(BucketId::DEFAULT, all.locate("0").await.unwrap().position, "0");
        for seq in [dot.1, dot.1 + 100] {
            let mut forged = KeyState::default();
            forged.put(&DotSet::default(), Dot::new(Actor(dot.0), seq), Content::Value("forged".into()), 0);
            fixture.node("a").store().merge(&key, &forged).unwrap();
        }
        fixture.begin_case("a", "A second value arrives for one dot").await;
        fixture.expect("storage_duplicate_dots_total", Exactly(1.0));
        fixture.begin_case("a", "A dot arrives that its actor has not issued").await;
        fixture.expect("storage_actor_changes_total", Exactly(1.0));

        for (node, case, metric, record) in [
            ("b", "A record is overwritten on disk", "storage_corrupt_records_total", Some("garbage")),
            ("c", "A record disappears from the disk", "scrub_leaves_rebuilt_total", None),
        ] {
            let (raw_key, _) =
                fixture.engines[node].scan(ColumnFamily::Keys, &[], None, 1).unwrap().remove(0);
            let mut batch = WriteBatch::default();
            match record {
                Some(record) => batch.put(ColumnFamily::Keys, raw_key, record),
                None => batch.remove(ColumnFamily::Keys, raw_key),
            }
            fixture.engines[node].commit(batch).await.unwrap();
            fixture.node(node).store().scrub(PARTITIONS as usize).unwrap();
            fixture.begin_case(node, case).await;
            fixture.expect(metric, Exactly(1.0));
        }
    });
}

#[test]
fn ring_metrics_match_a_join() {
    let configure: fn(&mut Config) = |config| {
        let wide = Bucket { n: ReplicationFactor::new(4).ok(), ..Bucket::new("wide") };
        config.buckets = Buckets::new([config.buckets.to_vec(), vec![wide]].concat()).unwrap();
    };
    Fixture::run("node-ring", configure, async |fixture| {
        fixture.write_keys(100, All).await;
        fixture.delay_links(50);
        let epoch = fixture.node("a").configuration().id().epoch();
        fixture.start("d").await;
        // A join takes three decisions: streaming begins, reads switch to the new replicas, and the move
        // ends.
        for (node, decisions, case, metric, known) in [
            ("a", 1, "One more than before the join", "ring_epoch", epoch as f64 + 1.0),
            (
                "d",
                1,
                "A fourth node gets 12 partitions at N = 3, and all 16 at N = 4",
                "ring_partitions_incoming",
                16.0,
            ),
            ("d", 2, "The registers have N = 3", "register_state_transfers_pending", 12.0),
            ("a", 3, "An old node loses a quarter of the partitions", "ring_partitions_outgoing", 4.0),
        ] {
            let is_known =
                |fixture: &Fixture| fixture.node(node).configuration().id().epoch() >= epoch + decisions;
            fixture.until("the node knows the decision", is_known).await;
            fixture.begin_case(node, case).await;
            fixture.expect(metric, Exactly(known));
        }
        fixture.until_stable().await;
        let client = fixture.client("a", One);
        let mut moved = 0.0;
        for key in (0..100).map(|key| key.to_string()) {
            moved += f64::from(!client.locate(key.clone()).await.unwrap().owners.contains(&"a".to_owned()));
            client.put(key.clone(), "value").await.unwrap();
            client.get(key).await.unwrap();
        }
        fixture.begin_case("a", "The keys that the old node no longer owns").await;
        fixture.expect("ring_keys_dropped_total", Exactly(moved));
        fixture.begin_case("a", "A put and a get of each of these keys").await;
        fixture.expect("requests_hops_total", Exactly(2.0 * moved));
    });
}

#[test]
fn connection_and_credential_metrics_match_the_clients() {
    Fixture::run("node-access", default_settings, async |fixture| {
        let now = fixture.cluster.wall_time().as_secs() as f64;
        let settings = CredentialSettings {
            name: "web".to_owned(),
            roles: ["read-only".to_owned()].into(),
            lifetime: Some(Duration::from_secs(3600)),
        };
        let connections = fixture.value("a", "transport_connections data").await;
        fixture
            .client("a", One)
            .admin()
            .create_credential(settings, CredentialKind::Certificate)
            .await
            .unwrap();
        fixture.begin_case("a", "One more than before a client connected").await;
        fixture.expect("transport_connections data", Exactly(connections + 1.0));
        fixture.begin_case("a", "A credential is valid for an hour").await;
        fixture.expect("credential_expiry_timestamp_seconds", Between(now + 3600.0, now + 3601.0));
        fixture.node("a").set_secret(fixture.cluster.secret()).unwrap();
        fixture.begin_case("a", "A certificate from the secret is valid until 4096").await;
        fixture.expect("certificate_expiry_timestamp_seconds data", Exactly(67_090_118_400.0));
        let fingerprint = f64::from(fixture.cluster.secret().fingerprints()[0]);
        fixture.begin_case("a", "The fingerprint of the configured secret").await;
        fixture.expect("secret_fingerprint", Exactly(fingerprint));

        let address = fixture.cluster.address("a");
        let mut rng = StdRng::seed_from_u64(1);
        let (endpoint, config) =
            fixture.cluster.testbed().client_host("broken", fixture.cluster.secret(), &mut rng).unwrap();
        endpoint.connect_with(config.clone(), address, "wrong.example").unwrap().await.unwrap_err();
        let connection = endpoint
            .connect_with(config, address, EndpointKind::Member.server_name())
            .unwrap()
            .await
            .unwrap();
        connection.open_bi().await.unwrap().0.write_all(&[0xff; 64]).await.unwrap();
        connection.closed().await;
        fixture.begin_case("a", "A client expects another server name").await;
        fixture.expect("transport_handshakes_failed_total", Exactly(1.0));
        fixture.begin_case("a", "A client sends a malformed frame").await;
        fixture.expect("transport_connections_rejected_total", Exactly(1.0));
    });
}
