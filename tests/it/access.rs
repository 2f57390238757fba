//! Sends every type of request with every kind of role, over every protocol. The test fails if a protocol has a
//! request for which this file states no expectation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings, ReplicationChange, RingChange};
use chinwag_client::client::quic_config;
use chinwag_client::typed::TypedOp;
use chinwag_client::{Consistency, EndpointKind, KeySelector, OperationId};
use chinwag_protocol::auth::{AccessRequest, AnnouncedChange, Announcement, PolicyChange};
use chinwag_protocol::bulk::{Bucket, BucketRef, BulkRequest, ExportRequest, ImportRequest};
use chinwag_protocol::codec;
use chinwag_protocol::erasure::{ErasureRequest, ErasureStep};
use chinwag_protocol::frame::Caller;
use chinwag_protocol::listing::{ChangesRequest, CompareRequest, Coverage, ListRequest, PollRequest};
use chinwag_protocol::wire::{
    BucketRequest, ClusterRequest, ErrorCode, KeyRequest, KeysRequest, NodeRequest, ReadRequest,
    ReadSelection, RepairScope, Request, RequestOptions, Response, RoutingRequest, TimedResponse,
    WriteRequest,
};
use serde_json::{Value, json};

use self::Need::{Admin, ManageBucket, Monitor, Nothing, ReadBucket, ReadKey, WriteBucket, WriteKey};
use crate::cluster::TestCluster;
use crate::credentials::{create_token, http_client, token_identity};
use crate::http::{curl, single_node_with_http};
use crate::redis::{RESP, connect};

/// The access that a sample request needs. All samples use the key `eu/k`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Need {
    Nothing,
    ReadKey,
    WriteKey,
    ReadBucket,
    WriteBucket,
    ManageBucket,
    Monitor,
    Admin,
}

/// The buckets that the samples use, which are named after their kinds.
const BUCKETS: [&str; 3] = ["lww", "register", "typed"];

/// Each role's name, its grant unless it is built in, and the needs that it meets. `B` stands for each of `BUCKETS`.
const ROLES: [(&str, Option<&str>, &[Need]); 13] = [
    ("admin", None, &[ReadKey, WriteKey, ReadBucket, WriteBucket, ManageBucket, Monitor, Admin]),
    ("read-write", None, &[ReadKey, WriteKey, ReadBucket, WriteBucket, Monitor]),
    ("read-only", None, &[ReadKey, ReadBucket, Monitor]),
    ("monitor", None, &[Monitor]),
    ("bucket-admin", Some("admin:B"), &[ReadKey, WriteKey, ReadBucket, WriteBucket, ManageBucket]),
    ("bucket-writer", Some("write:B"), &[ReadKey, WriteKey, ReadBucket, WriteBucket]),
    ("bucket-reader", Some("read:B"), &[ReadKey, ReadBucket]),
    ("prefix-writer", Some("write:B/eu/"), &[ReadKey, WriteKey]),
    ("prefix-reader", Some("read:B/eu/"), &[ReadKey]),
    ("prefix-everywhere", Some("write:*/eu/"), &[ReadKey, WriteKey]),
    ("other-prefix", Some("write:B/us/"), &[]),
    ("longer-prefix", Some("write:B/eu/kk"), &[]),
    ("other-bucket", Some("admin:B2"), &[]),
];

/// A credential that has one role, and the same name as that role.
struct TestRole {
    name: &'static str,
    token: String,
    meets: &'static [Need],
    /// The requests that were wrongly allowed or denied.
    faults: Vec<String>,
}

impl TestRole {
    fn check_outcome(&mut self, need: Need, is_denied: bool, exchange: impl std::fmt::Debug) {
        let is_allowed = need == Nothing || self.meets.contains(&need);
        if is_denied == is_allowed {
            self.faults.push(format!("role {}: {exchange:?}", self.name));
        }
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn every_request_is_checked_against_every_role_on_every_protocol() {
    let cluster = single_node_with_http(&RESP).await;
    cluster.run("a", &["bucket", "create", "typed", "--kind", "typed"]).await.text();
    let root = cluster.client(&["a"]);
    let openapi = curl(&format!("{}/v1/openapi.json", cluster.url("a")), &[]).await.json();
    let mut faults = Vec::new();
    for (name, grant, meets) in ROLES {
        if let Some(grant) = grant {
            let grants = BUCKETS.map(|bucket| grant.replace('B', bucket).parse().unwrap());
            root.admin().set_role(name, grants.into()).await.unwrap();
        }
        let mut role =
            TestRole { name, token: create_token(&cluster, name, name).await, meets, faults: Vec::new() };
        check_quic(&cluster, &mut role).await;
        check_http(&cluster, &mut role, &openapi).await;
        // The QUIC samples may have recreated a bucket without its number.
        for (db, name) in (0..).zip(BUCKETS) {
            root.admin()
                .set_bucket(BucketSettings {
                    name: name.to_owned(),
                    db: Some(db),
                    ..BucketSettings::default()
                })
                .await
                .unwrap();
        }
        check_resp(&cluster, &mut role);
        faults.extend(role.faults);
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn quic_key_samples() -> Vec<(Need, Request)> {
    let bucket = || Some("lww".to_owned());
    let key = || Bytes::from("eu/k");
    let consistency = Consistency::One;
    let timeout_ms = 5000;
    let options = RequestOptions { consistency, strict: false, timeout_ms, trace: None, staleness: false };
    let read = |selection| ReadRequest::new(bucket(), key(), selection, options);
    let get = |accept_loss| {
        ReadRequest { accept_loss, ..read(ReadSelection::Versions { entries: Vec::new() }) }.into()
    };
    let id = OperationId { created_at_us: 1, client: 1 };
    let coverage = || Coverage { bucket: bucket(), consistency, timeout_ms };
    let list = |prefix| ListRequest { coverage: coverage(), prefix, after: Bytes::new(), limit: 1 };
    let changes = |keys| ChangesRequest { coverage: coverage(), keys, after: BTreeMap::new(), wait_ms: 0 };
    let watch = |keys| {
        KeysRequest::Poll(
            PollRequest { changes: changes(keys), unverified: [].into(), avoided: [].into(), epoch: 0 }
                .into(),
        )
        .into()
    };
    let compare = |prefix| {
        KeysRequest::Compare(
            CompareRequest { page: list(prefix), offsets: [].into(), unverified: [].into() }.into(),
        )
        .into()
    };
    vec![
        (ReadKey, get(false)),
        (Admin, get(true)),
        (WriteKey, WriteRequest::new(bucket(), key(), vec![TypedOp::Delete], options).into()),
        (
            WriteKey,
            KeysRequest::Announce(
                Announcement {
                    change: AnnouncedChange::DeletePrefix,
                    bucket: "lww".to_owned(),
                    prefix: key(),
                }
                .into(),
            )
            .into(),
        ),
        (WriteKey, KeysRequest::Sync { bucket: "lww".to_owned(), prefix: key(), age_ms: 0 }.into()),
        (ReadKey, RoutingRequest::Locate { bucket: bucket(), key: key() }.into()),
        (ReadKey, read(ReadSelection::Register).into()),
        (ReadKey, read(ReadSelection::Replies { operations: vec![TypedOp::Read], condition: None }).into()),
        (WriteKey, KeyRequest::Resolve { bucket: bucket(), key: key(), id, timeout_ms }.into()),
        (ReadKey, KeysRequest::List(list(key())).into()),
        (ReadKey, KeysRequest::ListConflicts(list(key())).into()),
        (ReadBucket, KeysRequest::List(list("eu".into())).into()),
        (ReadBucket, KeysRequest::ListConflicts(list("eu".into())).into()),
        (ReadKey, watch(KeySelector::One(key()))),
        (ReadKey, watch(KeySelector::Prefix(key()))),
        (ReadBucket, watch(KeySelector::Prefix(Bytes::new()))),
        (ReadKey, compare(key())),
        (ReadBucket, compare("eu".into())),
    ]
}

fn quic_samples() -> Vec<(Need, Request)> {
    let settings = |db| BucketSettings { name: "lww".to_owned(), db, ..BucketSettings::default() };
    let revoke = PolicyChange::RevokeCredential("missing".to_owned());
    let bulk = |request| KeysRequest::Bulk(Box::new(request)).into();
    let bucket = || BucketRef::from(&Bucket::new("lww"));
    let export = ExportRequest { bucket: bucket(), partition: 0, after: None, consistency: Consistency::One };
    let erasure = ErasureRequest {
        member: "a".to_owned(),
        started_at_ms: 0,
        epoch: 0,
        step: ErasureStep::Check,
        part: 0,
    };
    let mut samples = quic_key_samples();
    samples.extend([
        (Nothing, RoutingRequest::Members.into()),
        (Nothing, RoutingRequest::Ring { bucket: None }.into()),
        (Nothing, RoutingRequest::Zones.into()),
        (Nothing, BucketRequest::Buckets.into()),
        (Nothing, RoutingRequest::Ready.into()),
        (Nothing, RoutingRequest::FirstId.into()),
        (Nothing, RoutingRequest::RespAddresses.into()),
        (Monitor, NodeRequest::ReportRefusals(BTreeMap::new()).into()),
        (Monitor, ClusterRequest::Status { probes_links: true }.into()),
        (Monitor, ClusterRequest::Status { probes_links: false }.into()),
        (Monitor, ClusterRequest::Links.into()),
        (Monitor, BucketRequest::Sizes.into()),
        (ManageBucket, bulk(BulkRequest::Decode { bucket: "lww".to_owned(), keys: Vec::new() })),
        (Admin, KeysRequest::BeginErasure.into()),
        (Admin, KeysRequest::Erase(erasure.into()).into()),
        (ReadBucket, BucketRequest::HotKeys { bucket: Some("lww".to_owned()) }.into()),
        (Monitor, NodeRequest::Metrics.into()),
        (Monitor, NodeRequest::AntiEntropy { partition: None }.into()),
        (Monitor, NodeRequest::WatchMembers { after: None, wait_ms: 0 }.into()),
        (ManageBucket, BucketRequest::CreateBucket(settings(None)).into()),
        (ManageBucket, BucketRequest::SetBucket(settings(None)).into()),
        (Admin, BucketRequest::CreateBucket(settings(Some(9))).into()),
        (ManageBucket, BucketRequest::DeleteBucket("lww".to_owned()).into()),
        (
            ManageBucket,
            BucketRequest::CreateBucket(BucketSettings { kind: Some(BucketKind::Lww), ..settings(None) })
                .into(),
        ),
        (Admin, bulk(BulkRequest::Catalog)),
        (ReadBucket, bulk(BulkRequest::Export(export))),
        (Admin, bulk(BulkRequest::Prepare { bucket: Bucket::new("lww"), nonce: 1 })),
        (Admin, bulk(BulkRequest::CheckBuckets(Vec::new()))),
        (Admin, bulk(BulkRequest::Finish { bucket: bucket(), nonce: 1 })),
        (Admin, bulk(BulkRequest::Import(ImportRequest { bucket: bucket(), actor: 1, keys: Vec::new() }))),
        (Admin, NodeRequest::Dump { after: None }.into()),
        (Admin, NodeRequest::Repair(RepairScope::default()).into()),
        (Admin, ClusterRequest::ChangeRing(RingChange { dry_run: true, ..RingChange::default() }).into()),
        (Admin, ClusterRequest::Recover { dry_run: true }.into()),
        (Admin, ClusterRequest::Upgrade.into()),
        (Admin, ClusterRequest::ChangeReplication(ReplicationChange::default()).into()),
        (ReadBucket, bulk(BulkRequest::FindEmpty { bucket: bucket(), consistency: Consistency::One })),
        (Admin, ClusterRequest::Salvage { dry_run: true }.into()),
        (Admin, ClusterRequest::Init.into()),
        (Admin, ClusterRequest::AcceptLostPartitions { dry_run: true }.into()),
        (Admin, ClusterRequest::Access(AccessRequest::Read).into()),
        (Admin, ClusterRequest::Access(AccessRequest::Poll(None)).into()),
        (Admin, ClusterRequest::Access(AccessRequest::Change(revoke)).into()),
    ]);
    samples
}

#[test]
fn every_type_of_quic_request_has_a_sample() {
    // A message begins with the protocol version, the number of its group and the number of its variant.
    let sampled = quic_samples().into_iter().map(|(_, request)| codec::encode(&request));
    let sampled = BTreeSet::from_iter(sampled.map(|bytes| [bytes[1], bytes[2]]));
    let decode =
        |[group, variant]: [u8; 2]| codec::decode::<Request>(&[codec::PROTOCOL_VERSION, group, variant]);
    let no_such_variant = decode([127, 0]);
    let numbers = (0..127).flat_map(|group| (0..127).map(move |variant| [group, variant]));
    assert_eq!(sampled, numbers.filter(|&numbers| decode(numbers) != no_such_variant).collect());
}

async fn check_quic(cluster: &TestCluster, role: &mut TestRole) {
    let config = quic_config(&token_identity(cluster, role.name).tls_identity().unwrap()).unwrap();
    let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let connecting = endpoint.connect_with(config, cluster.address("a"), EndpointKind::Member.server_name());
    let connection = connecting.unwrap().await.unwrap();
    let (send, recv) = connection.open_bi().await.unwrap();
    let (caller, driver) = Caller::new(connection, send, recv, None);
    tokio::spawn(driver);
    for (need, request) in quic_samples() {
        let TimedResponse { response, .. } = codec::decode(&caller.request(&request).await.unwrap()).unwrap();
        let is_denied = matches!(&response, Response::Error(error) if error.code == ErrorCode::Forbidden);
        role.check_outcome(need, is_denied, (request, response));
    }
}

/// Returns the need, the query and the body of each sample of an operation of the OpenAPI document.
fn http_samples(operation: &str, path: &str) -> Vec<(Need, &'static str, Value)> {
    let plain = |need, query| (need, query, json!({}));
    match operation {
        "live" | "ready" | "openapi" => vec![plain(Nothing, "")],
        "buckets" | "members" | "ring" | "status" | "links" | "metrics" | "activity" | "sizes" => {
            vec![plain(Monitor, "")]
        }
        "get" | "get_raw" => vec![plain(ReadKey, "")],
        "put" | "delete" => vec![plain(WriteKey, "")],
        "get_by_query" | "replicas" => vec![plain(ReadKey, "key=eu/k")],
        "put_by_query" | "delete_by_query" => vec![plain(WriteKey, "key=eu/k")],
        "apply" => vec![(WriteKey, "", json!({ "op": "increment" }))],
        "apply_by_query" => vec![(WriteKey, "key=eu/k", json!({ "op": "increment" }))],
        "list" => vec![plain(ReadKey, "prefix=eu/k"), plain(ReadBucket, "after=eu/")],
        "watch" => vec![plain(ReadKey, "wait=1ms&key=eu/k"), plain(ReadBucket, "wait=1ms&prefix=eu")],
        "batch_get" => vec![(ReadKey, "", json!(["eu/k"])), (ReadBucket, "", json!(["eu/k", "other"]))],
        "batch_put" => vec![(WriteKey, "", json!([{ "key": "eu/k", "value": "v" }]))],
        _ if path.starts_with("/v1/admin/") => vec![plain(Admin, "")],
        _ => panic!("add a sample of the operation {operation}"),
    }
}

async fn check_http(cluster: &TestCluster, role: &mut TestRole, openapi: &Value) {
    let http = http_client();
    let base = cluster.url("a");
    for (path, methods) in openapi["paths"].as_object().unwrap() {
        let paths: BTreeSet<_> = BUCKETS
            .map(|bucket| path.replace("/v1/buckets/{bucket}", &format!("/v1/buckets/{bucket}")))
            .map(|path| path.replace("{key}", "eu/k").replace(['{', '}'], ""))
            .into();
        for (method, operation) in methods.as_object().unwrap() {
            for (need, query, body) in http_samples(operation["operationId"].as_str().unwrap(), path) {
                for path in &paths {
                    let url = format!("{base}{path}?{query}");
                    let mut request = http.request(method.to_uppercase().parse().unwrap(), &url);
                    if operation.get("requestBody").is_some() {
                        request = request.json(&body);
                    }
                    let response = request.bearer_auth(&role.token).send().await.unwrap();
                    let text = response.text().await.unwrap();
                    role.check_outcome(need, text.contains(r#""code":"forbidden""#), (method, url, &text));
                }
            }
        }
    }
}

/// Each sample's need, the Redis commands that it applies to, and its arguments.
const RESP_SAMPLES: &[(Need, &str, &str)] = &[
    (
        Nothing,
        "auth client command config discard echo exec function hello info multi ping quit reset select time",
        "",
    ),
    (Nothing, "role", ""),
    (Nothing, "sentinel", "sentinels mymaster"),
    (
        ReadKey,
        "exists expiretime get getex hgetall hkeys hlen hrandfield hvals keys mget pexpiretime pttl",
        "eu/k",
    ),
    (ReadKey, "scard sdiff sinter smembers srandmember strlen sunion ttl type", "eu/k"),
    (ReadKey, "hexists hget hmget hscan hstrlen sismember smismember sscan", "eu/k 0"),
    (ReadKey, "getrange", "eu/k 0 1"),
    (ReadKey, "memory", "usage eu/k"),
    (ReadKey, "scan", "0 match eu/k*"),
    (WriteKey, "decr del delex getdel incr persist unlink", "eu/k"),
    (
        WriteKey,
        "append decrby delifeq expire expireat getset hdel incrby mset pexpire pexpireat sadd set setnx srem",
        "eu/k 1",
    ),
    (WriteKey, "hincrby hmset hset psetex setex", "eu/k 1 1"),
    (WriteKey, "getex", "eu/k persist"),
    (ReadBucket, "dbsize", ""),
    (ReadBucket, "keys scan", "0"),
    (ReadBucket, "exists mget sunion", "eu/k other"),
    (WriteBucket, "del mset", "eu/k 1 other 1"),
    (WriteBucket, "flushall flushdb", ""),
];

fn check_resp(cluster: &TestCluster, role: &mut TestRole) {
    let login = format!("default:{}", role.token);
    let connect = |db: usize| connect(cluster, "a", &login, &db.to_string());
    let mut unchecked: BTreeSet<String> = redis::cmd("COMMAND").arg("LIST").query(&mut connect(0)).unwrap();
    for (db, bucket) in BUCKETS.iter().enumerate() {
        for &(need, names, arguments) in RESP_SAMPLES {
            for name in names.split(' ') {
                let reply =
                    redis::cmd(name).arg(Vec::from_iter(arguments.split_whitespace())).exec(&mut connect(db));
                let code = reply.as_ref().err().and_then(redis::RedisError::code);
                if code != Some("WRONGKIND") {
                    role.check_outcome(need, code == Some("NOPERM"), (bucket, name, arguments, &reply));
                    unchecked.remove(name);
                }
            }
        }
        // The library's own transactions hide an error reply to EXEC.
        let mut connection = connect(db);
        let replies = [&["multi"][..], &["get", "eu/k"], &["set", "eu/k", "1"], &["exec"]]
            .map(|words| redis::Cmd::new().arg(words).query::<redis::Value>(&mut connection));
        role.check_outcome(
            WriteKey,
            format!("{replies:?}").contains("does not have the permission"),
            replies,
        );
    }
    assert!(unchecked.is_empty(), "add samples of the commands {unchecked:?}");
}
