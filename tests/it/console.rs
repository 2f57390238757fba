//! Tests of the console, with commands on standard input.

use crate::cluster::TestCluster;

/// Starts a single node with a replication factor of 1.
async fn single_node() -> TestCluster {
    TestCluster::start(&["a"], &["--n", "1"]).await
}

#[tokio::test]
async fn piped_commands_are_executed() {
    let cluster = single_node().await;
    let script = "\
# A comment, then two values that do not know of each other.
put cart tea
put --blind cart 'milk and sugar'
get cart
siblings cart
resolve cart 2
get cart
consistency one
members
ring cart
delete cart
get cart
quit
put cart 'after the end'
";
    let output = cluster.run_with_input("a", &["console"], script.as_bytes()).await;
    assert_eq!(output.stderr, "");
    let mut lines = output.text().lines();
    let mut line = || lines.next().unwrap_or_default();
    assert_eq!(line(), "ok on a: added the value; any existing values remain as siblings");
    assert_eq!(line(), "ok on a: added the value; any existing values remain as siblings");
    assert_eq!(line(), "sibling 1  tea");
    assert_eq!(line(), "sibling 2  milk and sugar");
    assert_eq!(line(), "use `resolve cart N|VALUE` to replace the siblings");
    assert!(line().ends_with("value"));
    assert!(line().ends_with(":1  tea"));
    assert!(line().ends_with(":2  milk and sugar"));
    assert!(line().starts_with("ok on a: replaced the values you read"));
    assert_eq!(line(), "milk and sugar");
    assert_eq!(line(), "consistency is one");
    assert!(line().starts_with("name"));
    assert!(line().starts_with(&format!("a     {}  alive", cluster.address("a"))));
    let ring: Vec<&str> = [line(), line(), line(), line()].into();
    assert!(ring[0].starts_with("partition ") && ring[2] == "owners     a", "{ring:?}");
    assert!(line().starts_with("ok on a: deleted the value"));
    assert_eq!(line(), "cart has no value");
    assert_eq!(lines.next(), None);

    let after = cluster.run("a", &["get", "cart"]).await;
    after.assert_failed(1, &["cart has no value"]);
}

#[tokio::test]
async fn script_continues_after_errors_and_exits_with_the_worst_code() {
    let cluster = single_node().await;
    let script = "nonsense\nresolve cart 1\nput cart 2 x tea\nput cart tea\n";
    let output = cluster.run_with_input("a", &["console"], script.as_bytes()).await;
    output.assert_failed(2, &["unknown command `nonsense`", "no causal context for cart", "quote a value"]);
    assert_eq!(
        cluster.run("a", &["get", "cart", "--raw"]).await.text(),
        "tea",
        "the last line was carried out"
    );
}
