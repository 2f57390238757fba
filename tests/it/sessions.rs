//! Tests of sessions that are stored in a file and used across commands and nodes.

use chinwag_client::{Consistency, Guarantees, RequestError};

use crate::cluster::TestCluster;
use crate::process::{satisfied, wait_until};

#[tokio::test]
async fn causal_session_never_reads_an_effect_without_its_cause() {
    let flags = ["--n", "2", "--hinted-handoff", "off", "--anti-entropy", "off"];
    let mut cluster = TestCluster::start(&["a", "b"], &flags).await;
    let run_in_session = async |cluster: &TestCluster, node, session: &str, arguments: &[&str]| {
        let file = cluster.path(session);
        cluster
            .run(node, &[arguments, &["--consistency", "one", "--session", file.to_str().unwrap()]].concat())
            .await
    };
    cluster.interrupt("b").await;
    run_in_session(&cluster, "a", "alice", &["put", "photo", "sunset"]).await.text();
    run_in_session(&cluster, "a", "bob", &["get", "photo"]).await.text();
    cluster.interrupt("a").await;
    cluster.restart(&["b"]).await;
    run_in_session(&cluster, "b", "bob", &["put", "comment", "nice"]).await.text();
    run_in_session(&cluster, "b", "carol", &["get", "photo"]).await.assert_failed(1, &["no value"]);
    run_in_session(&cluster, "b", "carol", &["get", "comment"]).await.text();
    for session in ["alice", "bob", "carol"] {
        let output = run_in_session(&cluster, "b", session, &["get", "photo", "--timeout", "1s"]).await;
        output.assert_failed(2, &["dependency not met", ":1 of partition", "b: replica is not up to date"]);
    }
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
    assert_eq!(run_in_session(&cluster, "b", "carol", &["get", "photo", "--raw"]).await.text(), "sunset");

    let other =
        run_in_session(&cluster, "b", "carol", &["get", "photo", "--guarantee", "monotonic-reads"]).await;
    other.assert_failed(2, &["was started with causal"]);
    let token = std::fs::read_to_string(cluster.path("carol")).unwrap();
    for (text, expected_text) in [("my notes", "not a session file"), (&token[..32], "corrupt")] {
        std::fs::write(cluster.path("file"), text).unwrap();
        run_in_session(&cluster, "b", "file", &["put", "other", "value"])
            .await
            .assert_failed(2, &[expected_text]);
        assert_eq!(std::fs::read_to_string(cluster.path("file")).unwrap(), text);
    }
    let console = cluster.run_with_input("a", &["console"], b"get other\nsession\nsession off\n").await;
    assert!(console.text().starts_with("other has no value\nsession  causal\ntoken "), "{console:?}");
    assert!(console.text().ends_with("session guarantees are off\n"));
}

#[tokio::test]
async fn put_that_would_overflow_the_token_fails_without_writing() {
    let mut cluster = TestCluster::start(&["a", "b"], &["--n", "2", "--partitions", "4096"]).await;
    cluster.interrupt("b").await;
    let client = cluster.client(&["a"]);
    let mut session = client.session(Guarantees::READ_YOUR_WRITES | Guarantees::MONOTONIC_WRITES);
    let mut key = 0;
    let error = loop {
        match session.put(key.to_string(), "value").consistency(Consistency::One).await {
            Ok(_) => key += 1,
            Err(error) => break error,
        }
        assert!(session.token().size() <= 16 << 10 && key < 4096);
    };
    assert!(matches!(error, RequestError::TokenTooLarge(_)), "{error}");
    assert_eq!(client.get(key.to_string()).local(true).await.unwrap().siblings, []);
    cluster.restart(&["b"]).await;
    wait_until("the token has shrunk", async || {
        let result = session.put("again", "value").consistency(Consistency::One).await;
        satisfied(result.is_ok(), result)
    })
    .await;
}
