//! Runs the guides to undoing a mistake and to erasing data, on real nodes.

use std::process::Command;

use crate::cluster::TestCluster;
use crate::documentation::files;
use crate::process::CommandOutput;

/// Runs the commands of `page` in a shell, and compares the output of those that follow a prompt.
async fn follow(page: &str, cluster: &TestCluster) {
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("chinwag ") {
            shell(cluster, line).await.text();
        } else if let Some(command) = line.strip_prefix("$ ") {
            let expected = Vec::from_iter(lines.clone().take_while(|line| !line.starts_with(['$', '`'])));
            assert_eq!(Vec::from_iter(shell(cluster, command).await.text().lines()), expected, "{command}");
        }
    }
}

async fn shell(cluster: &TestCluster, command: &str) -> CommandOutput {
    let script =
        format!("chinwag() {{ \"$BINARY\" \"$@\" --connect \"$NODE\" --secret \"$SECRET\"; }}; {command}");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).current_dir(cluster.path(".")).env("BINARY", env!("CARGO_BIN_EXE_chinwag"));
    CommandOutput::run(
        shell.env("NODE", cluster.address("a").to_string()).env("SECRET", cluster.secret_path()),
        b"",
    )
    .await
}

#[tokio::test]
async fn guide_to_undoing_a_deploy_runs_as_written_and_bad_input_changes_nothing() {
    let cluster = TestCluster::start(&["a"], &["--n", "1", "--partitions", "4"]).await;
    follow(include_str!("../../docs/how-to/undo.md"), &cluster).await;
    assert!(cluster.log("a").contains(r#"action="restore-replacing" detail="bucket prices, prefix 'eu/'""#));

    shell(&cluster, "chinwag delete us/tea --bucket prices").await.text();
    let restore = "chinwag cluster restore --bucket prices --absent-only";
    for (command, code, words) in [
        (
            format!("{restore} nightly.backup"),
            2,
            &["create", "between the restore's read and its write", "pass --yes"][..],
        ),
        (format!("sed '$d' nightly.backup | {restore} - --yes"), 5, &["truncated"]),
        (format!("{restore} nightly.backup --into default --yes"), 2, &["is of kind siblings", "--into"]),
        (format!("{restore} nightly.backup --replace"), 2, &["cannot be used with"]),
        (
            "chinwag cluster restore nightly.backup --bucket prices --prefix us/".to_owned(),
            2,
            &["--absent-only", "--replace"],
        ),
        (
            "chinwag cluster restore nightly.backup --bucket prices".to_owned(),
            2,
            &["not empty", "--absent-only"],
        ),
        ("chinwag delete --bucket prices --prefix eu/".to_owned(), 2, &["found 3 keys", "pass --yes"]),
        ("chinwag delete --bucket prices --prefix '' --yes".to_owned(), 2, &["the prefix is empty"]),
    ] {
        shell(&cluster, &command).await.assert_failed(code, words);
    }
    let piped = shell(&cluster, &format!("cat nightly.backup | {restore} - --yes --json")).await.json();
    assert_eq!((&piped["created"], &piped["equal"]), (&1.into(), &3.into()));
    let sizes = &shell(&cluster, "chinwag bucket list --json").await.json()["sizes"];
    assert_eq!(sizes["buckets"][1], serde_json::json!({ "name": "prices", "keys": 4, "bytes": 32 }));
    assert!(sizes["nodes"][0]["free_bytes"].as_u64() > Some(0), "{sizes}");
    shell(&cluster, "chinwag bucket create carts; chinwag bucket create audit").await.text();
    let listed = shell(&cluster, "chinwag bucket list").await.text().to_owned();
    assert!(listed.contains(" 32 B\n") && !listed.contains("-\n"), "{listed}");
}

#[tokio::test]
async fn guide_to_erasing_data_runs_as_written_and_needs_all_members() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &["--partitions", "4"]).await;
    follow(include_str!("../../docs/how-to/erase.md"), &cluster).await;
    for name in cluster.names() {
        let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
        let contents = String::from_iter(files(&cluster.data_dir(&name)).into_iter().map(read));
        assert!(contents.contains("Grace") && !contents.contains("ada@example"), "{name}");
    }
    for action in
        [r#"action="delete-prefix" detail="bucket default, prefix 'user:42/'""#, r#"action="erase""#]
    {
        assert_eq!(cluster.log("a").matches(action).count(), 1, "{action}");
    }
    cluster.interrupt("c").await;
    shell(&cluster, "chinwag cluster erase --timeout 1s")
        .await
        .assert_failed(5, &["c: the node is unreachable"]);
}
