//! Tests of sessions that are stored in a file and used across commands and nodes.

use crate::cluster::TestCluster;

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
