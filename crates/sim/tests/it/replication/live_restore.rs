//! Tests of restores into buckets that are in use, and of deleting a prefix.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings, ReadRepair};
use chinwag_client::backup::RestoreOutcome::{
    self, Created, Different, Equal, Expired, Failed, Replaced, Unplanned,
};
use chinwag_client::backup::{
    ClusterBackupReader, LiveRestoreOptions, LiveRestorePlan, RestoredKey, TransferError,
};
use chinwag_client::typed::Expiry;
use chinwag_client::{Client, Consistency, KeySelector};
use chinwag_node::membership::Partitions;

use crate::support::{RestartableCluster, SmallCluster, TestNet, delete, values};

const MINUTE: Duration = Duration::from_mins(1);

async fn start() -> SmallCluster {
    SmallCluster::start(&TestNet::new(), "abc", 3, 2, 0).await
}

async fn back_up(client: &Client) -> Vec<u8> {
    let mut file = Vec::new();
    assert!(client.admin().backup_cluster(&mut file, |_| ()).await.unwrap().is_complete());
    file
}

fn replacing(bucket: &str) -> LiveRestoreOptions {
    LiveRestoreOptions { bucket: bucket.to_owned(), replace: true, ..LiveRestoreOptions::default() }
}

/// Returns the plan, and its outcomes in the order of the keys.
async fn plan(
    client: &Client,
    file: &[u8],
    options: &LiveRestoreOptions,
) -> Result<(LiveRestorePlan, BTreeMap<Bytes, RestoreOutcome>), TransferError> {
    let mut outcomes = BTreeMap::new();
    let on_key = |it: RestoredKey| _ = outcomes.insert(it.key, it.outcome);
    let plan =
        client.admin().plan_live_restore(ClusterBackupReader::new(file)?, options.clone(), on_key).await?;
    Ok((plan, outcomes))
}

/// Returns the outcomes in the order of the keys.
async fn restore(
    client: &Client,
    file: &[u8],
    options: &LiveRestoreOptions,
) -> Result<Vec<RestoreOutcome>, TransferError> {
    let (plan, mut outcomes) = plan(client, file, options).await?;
    let on_key = |it: RestoredKey| _ = outcomes.insert(it.key, it.outcome);
    client.admin().restore_live(ClusterBackupReader::new(file)?, &plan, on_key).await?;
    Ok(outcomes.into_values().collect())
}

async fn assign(client: &Client, kind: BucketKind, key: &'static str, value: &'static str, expiry: Expiry) {
    if kind.has_registers() {
        client.write(key, value).expiry(expiry).await.unwrap();
    } else if kind.has_siblings() {
        client.put(key, value).context(client.get(key).await.unwrap().context).expiry(expiry).await.unwrap();
    } else {
        client.put(key, value).expiry(expiry).await.unwrap();
    }
}

async fn read(client: &Client, kind: BucketKind, key: &'static str) -> String {
    if kind.has_registers() {
        return client
            .read(key)
            .await
            .unwrap()
            .map(|found| found.value.escape_ascii().to_string())
            .unwrap_or_default();
    }
    values(client, key).await.concat()
}

#[tokio::test(start_paused = true)]
async fn restore_changes_only_the_chosen_keys_of_each_kind_of_bucket() {
    let cluster = start().await;
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed, BucketKind::Register] {
        let client = &cluster.create(kind.name(), kind, None).await;
        let keys = ["a/deleted", "a/equal", "a/expired", "a/new", "a/overwritten", "b/deleted"];
        for key in keys.into_iter().filter(|&key| key != "a/new") {
            assign(
                client,
                kind,
                key,
                "old",
                if key == "a/expired" { Expiry::After(MINUTE) } else { Expiry::Never },
            )
            .await;
        }
        let file = &back_up(client).await;
        cluster.clock.advance(2 * MINUTE);
        for prefix in ["a/d", "b/"] {
            assert_eq!(client.delete_prefix(prefix, |_| ()).await.unwrap().deleted, 1);
            assert_eq!(client.delete_prefix(prefix, |_| ()).await.unwrap().deleted, 0);
        }
        assign(client, kind, "a/overwritten", "bad", Expiry::Never).await;
        assign(client, kind, "a/new", "new", Expiry::Never).await;
        let mut watch = client.watch(KeySelector::Prefix("".into()));
        while !watch.poll(Duration::ZERO).await.unwrap().is_caught_up {}

        for (replace, dry_run, outcomes, contents) in [
            (true, true, [Created, Equal, Expired, Replaced], ["", "old", "", "new", "bad", ""]),
            (false, false, [Created, Equal, Expired, Different], ["old", "old", "", "new", "bad", ""]),
            (true, false, [Equal, Equal, Expired, Replaced], ["old", "old", "", "new", "old", ""]),
            (true, false, [Equal, Equal, Expired, Equal], ["old", "old", "", "new", "old", ""]),
        ] {
            let options = LiveRestoreOptions { prefix: "a/".into(), replace, ..replacing(kind.name()) };
            let found = if dry_run {
                plan(client, file, &options).await.unwrap().1.into_values().collect()
            } else {
                restore(client, file, &options).await.unwrap()
            };
            assert_eq!(found, outcomes, "{options:?}");
            for (key, expected) in keys.into_iter().zip(contents) {
                assert_eq!(read(client, kind, key).await, expected, "{key} after {options:?}");
            }
        }
        let entries = watch.poll(Duration::ZERO).await.unwrap().entries;
        let changed = Vec::from_iter(
            entries.iter().filter(|entry| entry.exists()).map(|entry| (entry.key.clone(), entry.values())),
        );
        assert_eq!(
            changed,
            ["a/deleted", "a/overwritten"].map(|key| (key.into(), vec!["old".into()])),
            "{kind}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn siblings_return_in_one_write_with_their_expiry_and_beside_a_late_edit() {
    let cluster = start().await;
    let client = &cluster.client();
    client.put("cart", "tea").await.unwrap();
    client.put("cart", "coupon").ttl(MINUTE).await.unwrap();
    let file = &back_up(client).await;
    let before_mistake = client.get("cart").await.unwrap().context;
    delete(client, "cart").await;

    assert_eq!(restore(client, file, &replacing("default")).await.unwrap(), [Created]);
    let restored = client.get("cart").await.unwrap();
    let dots = Vec::from_iter(restored.siblings.iter().map(|sibling| sibling.dot));
    assert_eq!((dots[1], restored.conflicting_deletes), ((dots[0].0, dots[0].1 + 1), vec![]));
    assert_eq!(restore(client, file, &replacing("default")).await.unwrap(), [Equal]);
    client.put("cart", "milk").context(before_mistake).await.unwrap();
    assert_eq!(values(client, "cart").await, ["coupon", "milk", "tea"]);
    cluster.clock.advance(2 * MINUTE);
    assert_eq!(values(client, "cart").await, ["milk", "tea"]);
}

#[tokio::test(start_paused = true)]
async fn typed_keys_return_whole_or_stay_unchanged_if_a_limit_rejects_them() {
    let cluster = start().await;
    let client = &cluster.create("typed", BucketKind::Typed, None).await;
    client.increment("counter", 5).await.unwrap();
    client.set_fields("hash", [("name", "Ada")]).await.unwrap();
    client.expire("hash", Expiry::After(MINUTE)).await.unwrap();
    client.add_members("set", ["x", "y", "z"]).await.unwrap();
    let snapshot = async |key| {
        client.get(key).await.map(|it| (it.ttl.map(|ttl| ttl.expires_at_ms), it.into_value())).unwrap()
    };
    let saved = [snapshot("counter").await, snapshot("hash").await, snapshot("set").await];
    let file = &back_up(client).await;
    client.increment("counter", 1).await.unwrap();
    client.expire("hash", Expiry::Never).await.unwrap();
    client.put("set", "a string").await.unwrap();
    let limit = |limit| BucketSettings {
        name: "typed".into(),
        siblings_max: Some(limit),
        ttl: Some(MINUTE),
        ..Default::default()
    };

    client.admin().set_bucket(limit(2)).await.unwrap();
    let rejected = Failed("the key would have 3 members or fields, which exceeds the limit of 2".to_owned());
    assert_eq!(restore(client, file, &replacing("typed")).await.unwrap(), [Replaced, Replaced, rejected]);
    assert_eq!(values(client, "set").await, ["a string"]);
    client.admin().set_bucket(limit(3)).await.unwrap();
    assert_eq!(restore(client, file, &replacing("typed")).await.unwrap(), [Equal, Equal, Replaced]);
    assert_eq!([snapshot("counter").await, snapshot("hash").await, snapshot("set").await], saved);
    assert_eq!(client.increment("counter", 1).await.unwrap(), 6);
}

#[tokio::test(start_paused = true)]
async fn lease_is_not_restored_and_a_bucket_of_another_kind_is_rejected() {
    let cluster = start().await;
    let client = &cluster.create("locks", BucketKind::Register, None).await;
    client.write("lease", "holder").expiry(Expiry::After(MINUTE)).await.unwrap();
    let file = &back_up(client).await;
    client.delete_register("lease").await.unwrap();
    assert_eq!(restore(client, file, &replacing("locks")).await.unwrap(), [Expired]);
    assert_eq!(client.read("lease").await.unwrap(), None);
    let into_default = LiveRestoreOptions { into: Some("default".into()), ..replacing("locks") };
    assert_matches!(restore(client, file, &into_default).await, Err(TransferError::WrongKind { .. }));
    assert_matches!(restore(client, file, &replacing("other")).await, Err(TransferError::NotInBackup(_)));
}

#[tokio::test(start_paused = true)]
async fn restore_makes_no_change_that_its_plan_has_not_announced() {
    let cluster = start().await;
    let kind = BucketKind::Lww;
    let client = &cluster.create(kind.name(), kind, None).await;
    let keys = ["absent, then written", "equal, then deleted", "equal, then written", "wrong"];
    for key in keys {
        client.put(key, "old").await.unwrap();
    }
    let file = &back_up(client).await;
    delete(client, keys[0]).await;
    client.put(keys[3], "bad").await.unwrap();
    let (plan, _) = plan(client, file, &replacing(kind.name())).await.unwrap();

    client.put(keys[0], "new").await.unwrap();
    delete(client, keys[1]).await;
    client.put(keys[2], "new").await.unwrap();
    let (backup, mut outcomes) = (ClusterBackupReader::new(&file[..]).unwrap(), BTreeMap::new());
    client.admin().restore_live(backup, &plan, |it| _ = outcomes.insert(it.key, it.outcome)).await.unwrap();
    assert_eq!(outcomes, [(keys[0].into(), Unplanned), (keys[3].into(), Replaced)].into());
    for (key, expected) in keys.into_iter().zip(["new", "", "new", "old"]) {
        assert_eq!(read(client, kind, key).await, expected, "{key}");
    }
}

/// The clock of `b` is ahead, and `a` has missed the delete that `b` has coordinated.
#[tokio::test(start_paused = true)]
async fn restored_value_wins_over_a_delete_with_a_later_timestamp() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        config.parameters.partitions = Partitions::new(1).unwrap();
        config.wall_clock_timestamps = config.name.as_str() == "b";
        config.repair.read_repair = ReadRepair::Off;
        (config.repair.anti_entropy, config.repair.hinted_handoff) = (None, false);
    })
    .await;
    let settings = BucketSettings { name: "lww".into(), kind: Some(BucketKind::Lww), ..Default::default() };
    cluster.client("a").admin().create_bucket(settings).await.unwrap();
    cluster.wait_until_stable().await;
    let [a, b] = ["a", "b"].map(|name| cluster.client(name).bucket("lww"));
    a.put("key", "old").consistency(Consistency::All).await.unwrap();
    let file = &back_up(&a).await;
    // The coordinator of the restore sees the timestamp of the delete only in the response of c.
    cluster.nodes.network().partition(["a", "b"].map(|name| [name.to_owned()]));
    cluster.nodes.set_clock("b", chinwag_fuzz_net::ClockOffset::from_nanos(900_000_000));
    b.delete("key", None).await.unwrap();
    assert_eq!(restore(&a, file, &replacing("lww")).await.unwrap(), [Created]);
    assert_eq!(values(&a, "key").await, ["old"]);
}
