//! Tests of startup errors. Each must produce a message that names the cause, and a nonzero exit code.

use std::fs::File;
use std::net::UdpSocket;
use std::process::Stdio;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, Process, chinwag, satisfied, wait_until};

#[tokio::test]
async fn wrong_secret_is_rejected_for_clients_and_nodes() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let mut other_cluster = TestCluster::empty().await;
    let address = cluster.address("a").to_string();
    for arguments in [&["put", "k", "v"][..], &["get", "k"], &["cluster", "members"], &["cluster", "dump"]] {
        let mut command = chinwag();
        command
            .env("CHINWAG_CONNECT", &address)
            .env("CHINWAG_SECRET", other_cluster.secret_path())
            .args(arguments);
        let rejected = CommandOutput::run(&mut command, b"").await;
        rejected.assert_failed(2, &[&address, "different cluster secrets"]);
    }

    other_cluster.add("b", &["--n", "1", "--seed-node", &address]).await;
    let (status, log) = other_cluster.wait_for_exit("b").await;
    assert_eq!(status.code(), Some(2), "{log}");
    assert_final_error(&log, &["error: ", &address, "different cluster secrets", "use the same secret file"]);
    assert_eq!(cluster.member_states("a").await.into_keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(cluster.dump("a").await, []);
}

#[tokio::test]
async fn foreign_node_at_a_seed_address_does_not_stop_the_cluster() {
    let mut cluster = TestCluster::start(&["a", "b"], &[]).await;
    cluster.kill("a");
    let mut other_cluster = TestCluster::empty().await;
    other_cluster.add_at("x", cluster.address("a"), &[]).await;
    wait_until("the member says whom it has met", async || {
        let log = cluster.log("b");
        satisfied(log.contains("different cluster secrets"), log)
    })
    .await;
    cluster.run("b", &["put", "k", "v", "--consistency", "one"]).await.text();
    assert_eq!(cluster.member_states("b").await.len(), 2, "the stranger is no member");

    other_cluster.kill("x");
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
}

#[tokio::test]
async fn unresolvable_seed_does_not_prevent_startup() {
    let mut cluster = TestCluster::start(&["a"], &[]).await;
    let seeds = format!("nobody.invalid,localhost:{}", cluster.address("a").port());
    cluster.add("b", &["--seed-node", &seeds]).await;
    cluster.wait_until_all_alive().await;
    let log = cluster.log("b");
    assert!(log.contains("nobody.invalid:7001") && log.contains("cannot resolve a seed node"), "{log}");
}

/// Asserts that the last error in `log`, with its hint, contains each of `words`.
#[track_caller]
fn assert_final_error(log: &str, words: &[&str]) {
    let last = &log[log.rfind("error: ").expect(log)..];
    for word in words {
        assert!(last.contains(word), "nothing is said of `{word}`: {log}");
    }
}

#[tokio::test]
async fn node_with_different_cluster_parameters_is_rejected() {
    let mut cluster = TestCluster::start(&["a"], &[]).await;
    let seed = cluster.address("a").to_string();
    for (name, flag, value, theirs) in
        [("b", "--partitions", "128", "256"), ("d", "--partitioner", "byte-ordered", "md5")]
    {
        cluster.add(name, &["--seed-node", &seed, flag, value]).await;
        let (status, log) = cluster.wait_for_exit(name).await;
        assert_eq!(status.code(), Some(2), "{log}");
        assert_final_error(&log, &["error: ", &flag[2..], value, theirs, &seed, "keep that directory"]);
        assert_eq!(cluster.member_states("a").await.into_keys().collect::<Vec<_>>(), ["a"]);
    }
    // The rejected start created the data directory, which must not prevent a start with the right
    // parameters.
    let mut command = cluster.node_command("b");
    command.args(["--listen", "127.0.0.1:0", "--seed-node", &seed, "--data"]).arg(cluster.data_dir("b"));
    let _running = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
    cluster.wait_until_seen_by("a", "b", "alive").await;
}

#[tokio::test]
async fn rejected_start_leaves_the_data_directory_usable() {
    let mut cluster = TestCluster::start(&["a", "b"], &["--n", "2"]).await;
    cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
    cluster.interrupt("b").await;
    let seed = cluster.address("a").to_string();
    let data = cluster.data_dir("b");
    std::fs::write(cluster.path("more.toml"), "[buckets.default]\nkind = \"lww\"\n").unwrap();
    let mut command = cluster.node_command("b");
    command.args(["--n", "2", "--listen", "127.0.0.1:0", "--seed-node", &seed, "--config"]);
    command.arg(cluster.path("more.toml")).arg("--data").arg(&data);
    let rejected = CommandOutput::run(&mut command, b"").await;
    rejected.assert_failed(2, &["this node is configured with kind lww and n 2"]);
    for (flag, value, original) in [("--partitions", "128", "256"), ("--partitioner", "byte-ordered", "md5")]
    {
        let mut command = cluster.node_command("b");
        command.args(["--n", "2", "--listen", "127.0.0.1:0", flag, value, "--data"]).arg(&data);
        let rejected = CommandOutput::run(&mut command, b"").await;
        rejected.assert_failed(2, &[]);
        let hint = rejected.stderr.rsplit_once("hint: ").unwrap().1;
        assert!(hint.contains(original) && !hint.contains("directory"), "{hint}");
    }

    // Neither the data directory nor a restored copy of it keeps the rejected bucket settings.
    cluster.save_data("b").await;
    cluster.restart(&["b"]).await;
    cluster.wait_until_all_alive().await;
    assert_eq!(cluster.dump("b").await.len(), 1);
    cluster.interrupt("b").await;
    cluster.restore_data("b").await;
    cluster.restart(&["b"]).await;
    cluster.wait_until_all_alive().await;
    assert_eq!(cluster.dump("b").await.len(), 1);
}

#[tokio::test]
async fn node_adopts_cluster_buckets_unless_its_config_conflicts() {
    let mut cluster = TestCluster::empty().await;
    let file = |cluster: &TestCluster, name: &str, text: &str| {
        let path = cluster.path(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let carts = file(&cluster, "carts.toml", "[buckets.carts]\nn = 1\n[buckets.seen]\nkind = \"lww\"\n");
    let wider = file(&cluster, "wider.toml", "[buckets.carts]\nn = 2\nkind = \"lww\"\n");
    cluster.add("a", &["--config", &carts]).await;
    let seed = cluster.address("a").to_string();
    for (name, flags, ours, theirs) in [
        ("b", &["--config", &wider][..], "kind lww and n 2", "`carts` has kind siblings and n 1"),
        ("c", &["--kind", "lww"], "kind lww and n 3", "`default` has kind siblings and n 3"),
    ] {
        cluster.add(name, &[&["--seed-node", &seed], flags].concat()).await;
        let (status, log) = cluster.wait_for_exit(name).await;
        assert_eq!(status.code(), Some(2), "{log}");
        assert_final_error(&log, &["error: ", ours, theirs, "remove [buckets."]);
    }
    cluster.add("d", &["--seed-node", &seed]).await;
    cluster.wait_until_stable().await;

    let run = async |arguments: &[&str]| cluster.run("d", arguments).await;
    run(&["put", "k", "v", "--bucket", "carts"]).await.text();
    let got = run(&["get", "k", "--bucket", "carts"]).await;
    assert!(got.text().starts_with("value    v\ncontext  "), "{got:?}");
    assert_eq!(run(&["get", "k"]).await.code, Some(1), "in another bucket it is another key");
    let rejected = run(&["put", "k", "v", "--bucket", "cart"]).await;
    rejected.assert_failed(2, &["bucket \"cart\" does not exist", "carts, default, seen"]);
    let written = run(&["put", "k", "v", "--bucket", "seen", "--consistency", "one"]).await;
    assert!(!written.text().contains("context"), "{written:?}");
    run(&["delete", "k", "--bucket", "seen", "--consistency", "one"]).await.text();
    let dumped = run(&["cluster", "dump"]).await;
    assert!(dumped.text().contains("  seen      k "), "{dumped:?}");
}

#[tokio::test]
async fn duplicate_name_data_directory_or_port_is_rejected() {
    let mut cluster = TestCluster::start(&["a", "b"], &[]).await;
    let address = cluster.address("a").to_string();

    let second = cluster.path("second");
    let mut command = cluster.node_command("b");
    command.args(["--listen", "127.0.0.1:0", "--seed-node", &address, "--data"]).arg(&second);
    let same_name = CommandOutput::run(&mut command, b"").await;
    same_name.assert_failed(2, &["the name b is in use", &cluster.address("b").to_string()]);

    let mut command = cluster.node_command("c");
    command.args(["--listen", "127.0.0.1:0", "--data"]).arg(cluster.data_dir("a"));
    let same_directory = CommandOutput::run(&mut command, b"").await;
    let path = cluster.data_dir("a");
    same_directory.assert_failed(2, &[path.to_str().unwrap(), "in use by another process"]);
    assert!(same_directory.stdout.is_empty());

    let mut command = cluster.node_command("c");
    command.args(["--listen", &address, "--data"]).arg(cluster.path("third"));
    let same_port = CommandOutput::run(&mut command, b"").await;
    same_port.assert_failed(2, &["cannot listen on", &address, "another process uses this port"]);
    assert!(same_port.stdout.is_empty());

    // The failed starts have not disturbed the running nodes.
    cluster.wait_until_all_alive().await;
    let status = cluster.interrupt("a").await;
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn invalid_settings_are_rejected_with_their_location() {
    let cluster = TestCluster::empty().await;
    let file = |name: &str, text: &str| {
        let path = cluster.path(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let misspelt = file("misspelt.toml", "listen = \"127.0.0.1:0\"\nsede = [\"127.0.0.1:1\"]\n");
    let mistyped = file("mistyped.toml", "listen = \"127.0.0.1:0\"\n\nn = \"three\"\n");
    let broken = file("broken.toml", "listen = \n");
    let bucket = file("bucket.toml", "[buckets.carts]\ntll = \"1h\"\n");
    let buckets = file("buckets.toml", "[buckets.carts]\nn = 16\n");
    let replicas = file("replicas.txt", "replica0 127.0.0.1 7000\nreplica1 127.0.0.1\n");
    let others = file("others.txt", "replica0 127.0.0.1 7000\n");
    let not_a_directory = file("file", "");
    let below_a_file = format!("{not_a_directory}/data");
    let absent = cluster.path("absent").to_str().unwrap().to_owned();
    let nowhere = "/proc/chinwag-data".to_owned();
    for (flags, words) in [
        (&["--config", &misspelt][..], &["misspelt.toml", "line 2", "sede"][..]),
        (&["--config", &mistyped], &["mistyped.toml", "line 3", "three"]),
        (&["--config", &broken], &["broken.toml", "line 1"]),
        (&["--config", &bucket], &["[buckets.carts]", "unknown field `tll`"]),
        (&["--config", &buckets], &["[buckets.carts]", "1 to 15", "16"]),
        (&["--config", &absent], &["cannot read", &absent]),
        (&["--replicas", &replicas], &["replicas.txt", "line 2"]),
        (&["--replicas", &others], &["others.txt", "does not list the node x"]),
        (&["--data", &not_a_directory], &["cannot use", &not_a_directory]),
        (&["--data", &below_a_file], &["cannot use", &below_a_file]),
        (&["--data", &nowhere], &["cannot use", &nowhere]),
        (&["--partitions", "100"], &["100", "power of two"]),
        (&["--partitioner", "sha"], &["sha", "md5"]),
        (&["--n", "16"], &["16", "1 to 15"]),
        (&["--anti-entropy", "5"], &["`5` for --anti-entropy", "e.g. 5s"]),
        (&["--preset", "five-node"], &["five-node", "four-node"]),
        (&["--preset", "four-node"], &["replica0"]),
        (&["--listen", "0.0.0.0:0"], &["0.0.0.0", "--advertise"]),
        (&["--listen", "here"], &["--listen", "here"]),
        // An address from a range that is reserved for documentation (RFC 5737).
        (&["--listen", "192.0.2.1:0"], &["cannot listen on 192.0.2.1:0", "this machine has no such address"]),
        (&["--seed-node", "127.0.0.1:port"], &["invalid node address `127.0.0.1:port`", "HOST:PORT"]),
    ] {
        let mut command = cluster.node_command("x");
        if !flags.contains(&"--data") {
            command.arg("--data").arg(cluster.data_dir("x"));
        }
        if !flags.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        let rejected = CommandOutput::run(command.args(flags), b"").await;
        rejected.assert_failed(2, words);
        assert!(rejected.stdout.is_empty(), "{flags:?} were served: {rejected:?}");
    }
    assert_secret_and_name_are_required(&cluster).await;
}

async fn assert_secret_and_name_are_required(cluster: &TestCluster) {
    let node = |flags: &[&str]| {
        let mut command = chinwag();
        command.current_dir(cluster.path("")).args(["node", "--listen", "127.0.0.1:0"]).args(flags);
        command
    };
    std::fs::write(cluster.path("no.secret"), "hello\n").unwrap();
    let whole = std::fs::read_to_string(cluster.secret_path()).unwrap();
    std::fs::write(cluster.path("half.secret"), &whole[..whole.len() / 2]).unwrap();
    for (flags, words) in [
        (&["--secret", "cluster.secret"][..], &["has no name", "--name"][..]),
        (&["--secret", "cluster.secret", "--name", "a b"], &["name", "invalid character"]),
        (&["--secret", "absent", "--name", "a"], &["cannot read the cluster secret absent", "secret new"]),
        (&["--secret", "no.secret", "--name", "a"], &["no.secret", "invalid cluster secret"]),
        (&["--secret", "half.secret", "--name", "a"], &["half.secret", "truncated"]),
    ] {
        CommandOutput::run(&mut node(flags), b"").await.assert_failed(2, words);
    }
}

#[tokio::test]
async fn config_file_supplies_settings_and_flags_override_it() {
    let mut cluster = TestCluster::start(&["a"], &[]).await;
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let settings = format!(
        "name = \"not-this\"\nsecret = \"/absent\"\nlisten = \"{}\"\ndata = \"/proc/absent\"\nseed_node = [\"{}\"]\n",
        taken.local_addr().unwrap(),
        cluster.address("a"),
    );
    std::fs::write(cluster.path("half.toml"), settings).unwrap();
    let file = cluster.path("half.toml");
    // The name, secret, data directory and address come from flags. The seed comes from the file.
    cluster.add("b", &["--config", file.to_str().unwrap()]).await;
    cluster.wait_until_all_alive().await;

    let settings = format!(
        "name = \"c\"\nsecret = \"cluster.secret\"\nlisten = \"127.0.0.1:0\"\ndata = \"c.data\"\n\
         seed_node = [\"{}\"]\nread_repair = \"off\"\nanti_entropy = \"off\"\nn = 3\n",
        cluster.address("b"),
    );
    std::fs::write(cluster.path("whole.toml"), settings).unwrap();
    let log = cluster.path("c.log");
    let mut command = chinwag();
    command.current_dir(cluster.path("")).args(["node", "--config", "whole.toml"]);
    let _running = Process::spawn(command.stdout(Stdio::null()).stderr(File::create(&log).unwrap()));
    wait_until("the member of the file joins", async || {
        let seen = cluster.member_states("a").await;
        let log = std::fs::read_to_string(&log).unwrap();
        satisfied(seen.get("c").is_some_and(|state| state == "alive"), (seen, log))
    })
    .await;
    assert!(cluster.data_dir("c").is_dir());
}
