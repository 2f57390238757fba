//! A session that is kept in a file, between commands and members.

use chinwag_client::{Consistency, Guarantees, RequestError};

use crate::cluster::Cluster;
use crate::process::{satisfied, wait_until};

#[tokio::test]
async fn who_has_read_the_comment_is_not_shown_the_album_without_the_photo() {
    let flags = ["--n", "2", "--hinted-handoff", "off", "--anti-entropy", "off"];
    let mut cluster = Cluster::start(&["a", "b"], &flags).await;
    let ask = async |cluster: &Cluster, member, session: &str, words: &[&str]| {
        let file = cluster.path(session);
        cluster
            .run(member, &[words, &["--consistency", "one", "--session", file.to_str().unwrap()]].concat())
            .await
    };
    cluster.interrupt("b").await;
    ask(&cluster, "a", "alice", &["put", "photo", "sunset"]).await.text();
    ask(&cluster, "a", "bob", &["get", "photo"]).await.text();
    cluster.interrupt("a").await;
    cluster.restart(&["b"]).await;
    ask(&cluster, "b", "bob", &["put", "comment", "nice"]).await.text();
    ask(&cluster, "b", "carol", &["get", "photo"]).await.assert_failed(1, &["no value"]);
    ask(&cluster, "b", "carol", &["get", "comment"]).await.text();
    for session in ["alice", "bob", "carol"] {
        let ran = ask(&cluster, "b", session, &["get", "photo", "--timeout", "1s"]).await;
        ran.assert_failed(2, &["dependency not met", ":1 of partition", "b: it is behind"]);
    }
    cluster.restart(&["a"]).await;
    cluster.all_alive().await;
    assert_eq!(ask(&cluster, "b", "carol", &["get", "photo", "--raw"]).await.text(), "sunset");

    let other = ask(&cluster, "b", "carol", &["get", "photo", "--guarantee", "monotonic-reads"]).await;
    other.assert_failed(2, &["was begun with causal"]);
    let token = std::fs::read_to_string(cluster.path("carol")).unwrap();
    for (text, why) in [("my notes", "something else than a session"), (&token[..32], "altered")] {
        std::fs::write(cluster.path("file"), text).unwrap();
        ask(&cluster, "b", "file", &["put", "other", "value"]).await.assert_failed(2, &[why]);
        assert_eq!(std::fs::read_to_string(cluster.path("file")).unwrap(), text);
    }
    let console = cluster.run_with("a", &["console"], b"get other\nsession\nsession off\n").await;
    assert!(console.text().starts_with("other has no value\nsession  causal\ntoken "), "{console:?}");
    assert!(console.text().ends_with("there is no session\n"));
}

#[tokio::test]
async fn a_token_that_would_be_too_large_is_an_error_and_nothing_is_written() {
    let mut cluster = Cluster::start(&["a", "b"], &["--n", "2", "--partitions", "4096"]).await;
    cluster.interrupt("b").await;
    let client = cluster.client(&["a"]);
    let (mut session, mut key) =
        (client.session(Guarantees::READ_YOUR_WRITES | Guarantees::MONOTONIC_WRITES), 0);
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
        let answer = session.put("again", "value").consistency(Consistency::One).await;
        satisfied(answer.is_ok(), answer)
    })
    .await;
}
