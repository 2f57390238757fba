//! Tests of counters, sets, hashes and expiry on the command line and in the console.

use serde_json::json;

use crate::cluster::TestCluster;
use crate::http::{matches_pattern, single_node_with_http};
use crate::process::{CommandOutput, Process, chinwag};

async fn run(cluster: &TestCluster, line: &str) -> CommandOutput {
    cluster.run("a", &Vec::from_iter(line.split(' '))).await
}

#[tokio::test]
async fn documented_commands_run_as_written() {
    let cluster = single_node_with_http(&[]).await;
    let steps = Vec::from_iter(include_str!("../../docs/how-to/data-types.md").split("\n$ chinwag ").skip(1));
    assert!(steps.len() > 10);
    for step in steps {
        let step = step.split("\n```").next().unwrap();
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        let (line, expected) = line.strip_suffix(" > /dev/null").map_or((line, expected), |line| (line, "…"));
        let output = run(&cluster, line).await;
        // The remaining time depends on the speed of the machine.
        let expected = expected.replace("30m", "…m…");
        assert!(matches_pattern(output.text().trim_end(), &expected), "{line}\n{}", output.text());
    }

    let cart = run(&cluster, "get cart --bucket shop --json").await.json();
    assert_eq!(cart["fields"], json!({ "tea": "3" }));
    assert!(cart["ttl_ms"].is_u64(), "{cart}");
    let mut watch = chinwag();
    watch.args(["watch", "cart", "--bucket", "shop", "--connect", &cluster.address("a").to_string()]);
    assert_eq!(Process::spawn_until_output(watch.current_dir(cluster.path("")), "cart\t").await.1, "tea=3");

    for (line, code, message) in [
        ("typed expire absent 1h --bucket shop", 1, "absent has no value"),
        ("typed increment tags --bucket shop", 2, "the key holds a set, which does not support"),
        ("typed increment visits", 2, "typed"),
        ("typed set-fields cart tea --bucket shop", 2, "expected FIELD=VALUE"),
        ("get tags --raw --bucket shop", 2, "the key is a set"),
        ("put k v --ttl 0s", 2, "at least 1ms"),
    ] {
        run(&cluster, line).await.assert_failed(code, &[message]);
    }
    run(&cluster, "put k v --ttl 1h --bucket register").await.text();
    assert!(run(&cluster, "get k --json --bucket register").await.json()["ttl_ms"].is_u64());
}

#[tokio::test]
async fn console_changes_typed_keys() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    run(&cluster, "bucket create shop --kind typed").await.text();
    let steps = [
        ("increment visits -2", "-2"),
        ("delete visits", "ok on a: deleted any previous value"),
        ("expire visits 1h", "visits has no value"),
        ("add-members tags a 'b c'", "2"),
        ("remove-members tags a", "1"),
        ("get tags", "member  b c"),
        ("set-fields cart tea=1 note=x=y", "2"),
        ("increment cart --field tea 2", "3"),
        ("get cart", "field  note=x=y\nfield  tea=3"),
        ("remove-fields cart note", "1"),
        ("put --ttl 1h code 7", "ok on a: replaced any previous value"),
        ("get code", "7\nexpires in …"),
    ];
    let script = steps.map(|(line, _)| line).join("\n");
    let output = cluster.run_with_input("a", &["console", "--bucket", "shop"], script.as_bytes()).await;
    assert!(
        matches_pattern(output.text(), &steps.map(|(_, printed)| printed).join("\n")),
        "{}",
        output.text()
    );
}
