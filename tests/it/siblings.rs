//! Tests that concurrent writes become siblings, that one context covers them all, and that local reads show
//! each node's own data.

use std::collections::BTreeSet;

use chinwag_client::wire::DumpEntry;
use serde_json::Value;

use crate::cluster::TestCluster;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const KEY: &str = "cart";

/// Returns the values in the JSON output of a get.
fn values(got: &Value) -> BTreeSet<&str> {
    got["siblings"].as_array().unwrap().iter().map(|sibling| sibling["value"].as_str().unwrap()).collect()
}

/// Returns the key's values in a node's dump, with `None` for a tombstone.
fn stored_values(dump: &[DumpEntry]) -> Vec<Option<&[u8]>> {
    let of_key = dump.iter().filter(|it| it.key == KEY);
    of_key.flat_map(|it| &it.versions).map(|(_, value)| value.as_deref()).collect()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn two_blind_puts_are_siblings_until_a_context_covers_them() {
    let cluster = TestCluster::start(&NAMES, &[]).await;
    // Write at ALL, so that every replica has the value when the command ends.
    cluster.run("a", &["put", KEY, "tea", "--consistency", "all"]).await.text();
    cluster.run("b", &["put", KEY, "milk", "--consistency", "all"]).await.text();
    let got = cluster.run("c", &["get", KEY, "--json"]).await.json();
    assert_eq!(values(&got), BTreeSet::from(["milk", "tea"]));
    assert_local_values(&cluster, &["milk", "tea"]).await;

    let both = got["context"].as_str().unwrap();
    let put = ["put", KEY, "tea with milk", "--context", both, "--consistency", "all"];
    cluster.run("d", &put).await.text();
    for name in NAMES {
        let got = cluster.run(name, &["get", KEY, "--json"]).await.json();
        assert_eq!(values(&got), BTreeSet::from(["tea with milk"]), "through {name}");
    }
    assert_local_values(&cluster, &["tea with milk"]).await;

    assert_delete_needs_a_context(&cluster).await;
}

/// Asserts that `get --local` and the dump show exactly `wanted` on the key's replicas, and nothing on other
/// nodes.
async fn assert_local_values(cluster: &TestCluster, wanted: &[&str]) {
    let replicas = cluster.preference_list(KEY).await;
    assert_eq!(replicas.len(), 3);
    for name in NAMES {
        let is_replica = replicas.iter().any(|it| it == name);
        let local = cluster.run(name, &["get", KEY, "--local", "--json"]).await;
        let dump = cluster.dump(name).await;
        if is_replica {
            assert_eq!(local.code, Some(0), "{local:?}");
            assert_eq!(values(&local.json()), wanted.iter().copied().collect(), "{name} itself");
            let stored: BTreeSet<_> = stored_values(&dump).into_iter().collect();
            assert_eq!(stored, wanted.iter().map(|it| Some(it.as_bytes())).collect(), "{name} dumps");
        } else {
            assert_eq!(local.code, Some(1), "{local:?}");
            assert_eq!(dump, [], "{name} owns nothing of it");
        }
    }
}

async fn assert_delete_needs_a_context(cluster: &TestCluster) {
    cluster.run("a", &["delete", KEY]).await.assert_failed(2, &["requires a causal context", "chinwag get"]);
    let before = cluster.run("a", &["get", KEY, "--json"]).await.json();
    assert_eq!(values(&before), BTreeSet::from(["tea with milk"]), "nothing was deleted");

    let context = before["context"].as_str().unwrap();
    cluster.run("b", &["delete", KEY, "--context", context, "--consistency", "all"]).await.text();
    for name in NAMES {
        let gone = cluster.run(name, &["get", KEY]).await;
        gone.assert_failed(1, &["cart has no value"]);
        assert!(gone.stdout.is_empty(), "{gone:?}");
        cluster.run(name, &["get", KEY, "--local"]).await.assert_failed(1, &[]);
    }
    for name in cluster.preference_list(KEY).await {
        assert_eq!(stored_values(&cluster.dump(&name).await), [None], "{name} holds a tombstone");
        let line = cluster.run(&name, &["cluster", "dump", "--json"]).await.json_lines().pop().unwrap();
        assert_eq!((&line["key"], &line["versions"][0]["deleted"]), (&KEY.into(), &true.into()));
    }
}
