//! Tests of gets with a maximum staleness on real processes, through the command line and HTTP.

use std::time::{Duration, Instant};

use crate::cluster::TestCluster;
use crate::http::{HTTP, curl};
use crate::process::{satisfied, wait_until};

const BOUND: Duration = Duration::from_secs(1);
const BOUNDED_GET: [&str; 7] = ["get", "price", "--strict", "--max-staleness", "1s", "--timeout", "1s"];

/// Starts three last-writer-wins nodes with one key, and waits until `c` answers bounded reads alone.
async fn warm_cluster() -> TestCluster {
    let cluster = TestCluster::start(&["a", "b", "c"], &[&HTTP[..], &["--kind", "lww"]].concat()).await;
    cluster.run("a", &["put", "price", "10", "--strict"]).await.text();
    let client = cluster.client(&["c"]).strict(true).max_staleness(BOUND);
    wait_until("c answers alone", async || {
        let result = client.get("price").include_metadata(true).await.map_err(|error| error.to_string())?;
        satisfied(result.exists() && result.metadata.as_ref().is_some_and(|it| it.replicas == ["c"]), &result)
    })
    .await;
    cluster
}

/// Waits until `BOUND` has passed since `start`. The passage of that time is the condition under test.
async fn outlast_bound(start: Instant) {
    tokio::time::sleep_until((start + BOUND).into()).await;
}

#[tokio::test]
async fn paused_replica_does_not_answer_with_its_old_proof() {
    let cluster = warm_cluster().await;
    cluster.pause("c");
    cluster.run("a", &["put", "price", "12", "--strict"]).await.text();
    outlast_bound(Instant::now()).await;
    for peer in ["a", "b"] {
        cluster.pause(peer);
    }
    cluster.signal("c", "CONT");
    cluster.run("c", &BOUNDED_GET).await.assert_failed(2, &["cannot guarantee a staleness of at most 1s"]);

    cluster.signal("a", "CONT");
    let text = wait_until("c reaches a", async || {
        let output = cluster.run("c", &BOUNDED_GET).await;
        satisfied(output.stderr.is_empty(), &output).map(|()| output.text().to_owned())
    })
    .await;
    assert!(text.starts_with("value      12\nstaleness  at most "), "{text}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn setting_of_the_bucket_and_the_query_apply_over_http() {
    let cluster = warm_cluster().await;
    let get = async |target: &str| {
        curl(&format!("{}/v1/buckets/{target}", cluster.url("c")), &["-i"]).await.text().to_owned()
    };
    let has_bound = async |target| get(target).await.contains("chinwag-staleness-bound-ms: ");
    assert!(
        has_bound("default/keys/price?strict&max_staleness=500ms").await
            && !has_bound("default/keys/price").await
    );
    let rejection = get("default/keys/price?max_staleness=500ms").await;
    assert!(rejection.starts_with("HTTP/1.1 409") && rejection.contains("sloppy writes"), "{rejection}");

    let table = cluster.run("c", &["bucket", "set", "default", "--max-staleness", "2s"]).await;
    let table = table.text();
    assert!(table.contains("max-staleness") && table.contains("2s"), "{table}");
    assert!(has_bound("default/keys/price").await && has_bound("default/keys/absent").await);
    assert!(
        !has_bound("default/keys/price?max_staleness=off").await
            && !has_bound("default/keys/price?strict").await
    );

    cluster.run("c", &["bucket", "create", "locks", "--kind", "register"]).await.text();
    let rejection = get("locks/keys/k?max_staleness=1s").await;
    assert!(rejection.starts_with("HTTP/1.1 4") && rejection.contains("no maximum staleness"), "{rejection}");
    let get_register = [&BOUNDED_GET[..], &["--bucket", "locks"]].concat();
    cluster.run("c", &get_register).await.assert_failed(2, &["register bucket", "no maximum staleness"]);
}
