//! Commands and background work on many keys, on disks that are equally slow.

use std::time::Duration;

use chinwag_client::backup::{ClusterBackupReader, LiveRestoreOptions};
use chinwag_client::batch;
use chinwag_fuzz_net::{Bandwidth, LinkFaults, NodeSelector};
use chinwag_gateway::Protocol;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

use super::{Cluster, SYNC, latency, pipeline};
use crate::support::{CLIENT_HOST, cluster_client, until, values};

async fn start(partitions: u32) -> Cluster {
    let cluster = Cluster::start(3, partitions).await;
    cluster.set_sync_time("abc", SYNC);
    cluster
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|key| format!("key{key}"))
}

fn puts(
    count: usize,
    value_bytes: usize,
) -> impl Iterator<Item = (String, Vec<u8>, Option<chinwag_client::Context>)> {
    keys(count).map(move |key| (key, vec![b'v'; value_bytes], None))
}

#[track_caller]
fn assert_syncs(elapsed: Duration, syncs_max: u32) {
    println!("{:.1} syncs", elapsed.div_duration_f64(SYNC));
    assert!(elapsed < (syncs_max + 1) * SYNC, "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn rust_batch_of_a_thousand_keys_waits_for_at_most_six_syncs() {
    let cluster = start(4).await;
    let routing = cluster_client(cluster.node('a'));
    assert_syncs(latency(routing.put_many(puts(1000, 100))).await, 6);
    let pinned = cluster.client('a');
    let expiring = keys(1000).map(|key| pinned.put(key, "value").ttl(Duration::from_mins(1)));
    assert_syncs(latency(batch(expiring)).await, 6);
}

#[tokio::test(start_paused = true)]
async fn register_batch_shares_its_syncs() {
    let cluster = start(4).await;
    let registers = cluster.client('a').bucket("register");
    assert_syncs(latency(batch(keys(400).map(|key| registers.write(key, "value")))).await, 12);
}

#[tokio::test(start_paused = true)]
async fn http_batch_waits_for_at_most_six_syncs() {
    let cluster = start(4).await;
    let gateway = cluster.gateway('a');
    let body = Value::from_iter(keys(1000).map(|key| json!({"key": key, "value": "v"}))).to_string();
    let head = "POST /v1/buckets/lww/batch/put HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut stream = gateway.connect_in_memory(Protocol::Http);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    assert_syncs(latency(stream.read_to_string(&mut response)).await, 6);
    assert_eq!(response.matches("\"key\"").count(), 1000, "{response}");
}

#[tokio::test(start_paused = true)]
async fn redis_commands_on_a_thousand_keys_meet_their_deadline() {
    let cluster = start(4).await;
    let gateway = cluster.gateway('a');
    let mset = format!("MSET {} v", Vec::from_iter(keys(1000)).join(" v "));
    let del = format!("DEL {}", Vec::from_iter(keys(500)).join(" "));
    for (command, reply, syncs_max) in [(mset, "+OK", 6), (del, ":500", 6), ("FLUSHDB".to_owned(), "+OK", 8)]
    {
        let (replies, elapsed) = pipeline(&gateway, &[command]).await;
        assert_eq!(replies, [reply]);
        assert_syncs(elapsed, syncs_max);
    }
    assert_eq!(pipeline(&gateway, &["DBSIZE".to_owned()]).await.0, [":0"]);
}

#[tokio::test(start_paused = true)]
async fn redis_pipeline_shares_its_syncs_and_keeps_the_order_of_a_key() {
    let cluster = start(4).await;
    let gateway = cluster.gateway('a');
    let (replies, elapsed) =
        pipeline(&gateway, &Vec::from_iter(keys(1000).map(|key| format!("SET {key} v")))).await;
    assert_eq!(replies, ["+OK"; 1000]);
    assert_syncs(elapsed, 8);

    let commands =
        Vec::from_iter(keys(200).flat_map(|key| [format!("SET {key} w"), "INCR count".to_owned()]));
    let (replies, elapsed) = pipeline(&gateway, &commands).await;
    assert_eq!(replies, Vec::from_iter((1..=200).flat_map(|count| ["+OK".to_owned(), format!(":{count}")])));
    assert_syncs(elapsed, 16);

    // A read ends a series, and a command that fails does not affect its neighbors.
    let commands =
        ["INCR n", "INCR n", "SADD n x", "INCR n", "EXISTS n", "DEL n", "EXISTS n", "INCR n", "INCR n"];
    let (replies, _) = pipeline(&gateway, &commands.map(String::from)).await;
    let words = Vec::from_iter(replies.iter().map(|reply| reply.split(' ').next().unwrap()));
    assert_eq!(words, [":1", ":2", "-WRONGTYPE", ":3", ":1", ":1", ":0", ":1", ":2"]);
}

#[tokio::test(start_paused = true)]
async fn adjacent_writes_of_one_key_share_their_syncs_in_every_kind_of_bucket() {
    let cluster = start(4).await;
    let gateway = cluster.gateway('a');
    let in_database = |number: u8, commands: &[String]| [&[format!("SELECT {number}")], commands].concat();
    for typed_or_register in [0, 2] {
        let commands = in_database(typed_or_register, &vec!["INCR n".to_owned(); 100]);
        let (replies, elapsed) = pipeline(&gateway, &commands).await;
        assert_eq!(replies[1..], Vec::from_iter((1..=100).map(|count| format!(":{count}"))));
        assert_syncs(elapsed, 5);
    }

    let commands = Vec::from_iter((0..50).flat_map(|value| ["DEL k".to_owned(), format!("SET k {value}")]));
    let (replies, elapsed) = pipeline(&gateway, &in_database(1, &commands)).await;
    assert_eq!(replies[1..], [&[":0", "+OK"], &[":1", "+OK"].repeat(49)[..]].concat());
    assert_syncs(elapsed, 5);
    assert_eq!(values(&cluster.client('b'), "k").await, ["49"]);
}

#[tokio::test(start_paused = true)]
async fn last_write_of_a_repeated_key_wins() {
    let cluster = start(4).await;
    let client = cluster.client('a');
    client.put_many((0..500).map(|index| ((index % 2).to_string(), index.to_string(), None))).await.unwrap();
    assert_eq!([values(&client, "0").await, values(&client, "1").await], [["498"], ["499"]]);
}

#[tokio::test(start_paused = true)]
async fn batch_succeeds_on_a_link_that_cannot_carry_it_within_one_timeout() {
    let cluster = start(4).await;
    let bandwidth = Some(Bandwidth { bytes_per_second: 30_000_u64.try_into().unwrap(), queue_bytes: 10_000 });
    let [client_host, node] = [CLIENT_HOST, "a"].map(|name| NodeSelector::nodes([name]));
    let faults = LinkFaults { bandwidth, ..LinkFaults::default() };
    cluster.node('a').net.faults().set_links(&client_host, &node, faults);
    let elapsed = latency(cluster.client('a').put_many(puts(500, 500))).await;
    assert!(elapsed > Duration::from_secs(5), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn prefix_deletion_and_restores_share_their_syncs_across_partitions() {
    let cluster = start(32).await;
    let client = cluster.client('a');
    client.put_many(puts(500, 10)).await.unwrap();
    let mut file = Vec::new();
    client.admin().backup_cluster(&mut file, |_| ()).await.unwrap();
    assert_syncs(latency(client.delete_prefix("key", |_| ())).await, 6);
    assert!(client.list("").await.unwrap().keys.is_empty());

    let backup = || ClusterBackupReader::new(&file[..]).unwrap();
    let options = LiveRestoreOptions { bucket: "lww".to_owned(), ..LiveRestoreOptions::default() };
    let plan = client.admin().plan_live_restore(backup(), options, |_| ()).await.unwrap();
    assert_syncs(latency(client.admin().restore_live(backup(), &plan, |_| ())).await, 8);
    assert_eq!(client.list("").await.unwrap().keys.len(), 500);
}

#[tokio::test(start_paused = true)]
async fn hints_are_delivered_and_a_deleted_bucket_is_purged_with_few_syncs() {
    let cluster = start(1).await;
    let (client, store) = (cluster.client('a'), cluster.node('a').store());
    let hints = || store.backlogs().iter().map(|backlog| backlog.hints).sum::<u64>();
    let faults = cluster.node('a').net.faults();
    faults.unplug("c");
    client.put_many(puts(1000, 10)).await.unwrap();
    until("the hints are stored", || hints() == 1000).await;
    faults.plug("c");
    until("the delivery begins", || hints() < 1000).await;
    let began = Instant::now();
    until("the hints are delivered", || hints() == 0).await;
    assert_syncs(began.elapsed(), 4);

    let stored = || store.groups_with_data().into_iter().map(|group| store.keys_in(group)).sum::<u64>();
    client.admin().delete_bucket("lww").await.unwrap();
    until("the purge begins", || stored() < 1000).await;
    let began = Instant::now();
    until("the bucket is purged", || stored() == 0).await;
    assert_syncs(began.elapsed(), 4);
}
