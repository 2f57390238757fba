//! Tests `--stateful-set` and `--zone-label` against a fake Kubernetes API server. `deploy/kubernetes/e2e/` has
//! the longer test on real Kubernetes.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chinwag_client::TlsEnvironment;
use hyper::header::AUTHORIZATION;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::cluster::TestCluster;
use crate::http::write_certificate;
use crate::process::{CommandOutput, satisfied, wait_until};

#[derive(Clone, Default)]
struct FakeApi {
    /// The objects, by path.
    objects: Arc<Mutex<BTreeMap<String, Value>>>,
    is_token_expired: Arc<AtomicBool>,
}

impl FakeApi {
    /// Starts the server, and makes the nodes of `cluster` pods of its StatefulSet `db`.
    async fn start(cluster: &mut TestCluster) -> Self {
        let [certificate, key] = write_certificate(cluster, 2100);
        fs::copy(&certificate, cluster.path("ca.crt")).unwrap();
        fs::write(cluster.path("token"), "pod-token").unwrap();
        fs::write(cluster.path("namespace"), "test").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        cluster.environment = vec![
            ("KUBERNETES_SERVICE_HOST", "127.0.0.1".to_owned()),
            ("KUBERNETES_SERVICE_PORT", listener.local_addr().unwrap().port().to_string()),
            ("CHINWAG_SERVICE_ACCOUNT", cluster.path("").display().to_string()),
            ("CHINWAG_STATEFUL_SET", "db".to_owned()),
            ("CHINWAG_PARTITIONS", "16".to_owned()),
        ];
        let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
        let tls = ServerConfig::builder_with_provider(TlsEnvironment::default().provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
            .unwrap();
        let api = Self::default();
        tokio::spawn(api.clone().serve(listener, Arc::new(tls).into()));
        api
    }

    async fn serve(self, listener: TcpListener, tls: TlsAcceptor) {
        let respond = service_fn(|request: Request<_>| {
            assert_eq!(request.headers()[AUTHORIZATION], "Bearer pod-token");
            let object = self.objects.lock().get(request.uri().path()).map(Value::to_string);
            let status = match object {
                _ if self.is_token_expired.load(Ordering::Relaxed) => 401,
                Some(_) => 200,
                None => 404,
            };
            std::future::ready(Response::builder().status(status).body(object.unwrap_or_default()))
        });
        while let Ok((stream, _)) = listener.accept().await {
            // A node may be killed during a request.
            let Ok(stream) = tls.accept(stream).await else { continue };
            http1::Builder::new().serve_connection(TokioIo::new(stream), respond).await.ok();
        }
    }

    fn put(&self, path: &str, labels: Value, spec: Value) {
        self.objects
            .lock()
            .insert(path.to_owned(), json!({ "metadata": { "labels": labels }, "spec": spec }));
    }

    fn scale(&self, replicas: u32) {
        self.put("/apis/apps/v1/namespaces/test/statefulsets/db", json!({}), json!({ "replicas": replicas }));
    }
}

/// Starts the pods `db-0` to `db-3`.
async fn four_pods() -> (TestCluster, FakeApi) {
    let mut cluster = TestCluster::empty().await;
    let api = FakeApi::start(&mut cluster).await;
    api.scale(4);
    cluster.add("db-0", &[]).await;
    for name in ["db-1", "db-2", "db-3"] {
        cluster.add(name, &["--seed-node", &cluster.address("db-0").to_string()]).await;
    }
    wait_for_members(&cluster, 4).await;
    (cluster, api)
}

/// Waits until the cluster has `count` members, reachable or not, and no change is in progress.
async fn wait_for_members(cluster: &TestCluster, count: usize) {
    let client = cluster.client(&["db-0"]);
    wait_until("the cluster has the expected size", async || {
        let status = client.admin().status().await.map_err(|error| error.to_string())?;
        let all_own_partitions = status.members.iter().all(|member| member.partitions > 0);
        satisfied(
            status.members.len() == count && all_own_partitions && status.in_progress.is_empty(),
            status,
        )
    })
    .await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn only_a_scale_down_decommissions_a_terminating_pod() {
    let (mut cluster, api) = four_pods().await;
    for (replicas, members) in [(4, 4), (2, 4), (0, 4), (3, 3)] {
        api.scale(replicas);
        cluster.signal("db-3", "TERM");
        let (status, log) = cluster.wait_for_exit("db-3").await;
        assert!(status.success(), "{log}");
        assert_eq!(cluster.data_dir("db-3").exists(), members == 4, "{replicas} replicas: {log}");
        wait_for_members(&cluster, members).await;

        api.scale(4);
        cluster.restart(&["db-3"]).await;
        cluster.wait_until_all_alive().await;
        wait_for_members(&cluster, 4).await;
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn expired_token_neither_prevents_nor_ends_a_handoff() {
    let (mut cluster, api) = four_pods().await;
    api.scale(3);
    api.is_token_expired.store(true, Ordering::Relaxed);
    cluster.signal("db-3", "TERM");
    let has_logged = |text| {
        let log = cluster.log("db-3");
        satisfied(log.lines().any(|line| line.contains("delaying the shutdown") && line.contains(text)), log)
    };
    wait_until("the pod waits for the API", async || has_logged("401")).await;
    api.is_token_expired.store(false, Ordering::Relaxed);
    wait_until("the pod starts its handoff", async || has_logged("being decommissioned")).await;
    api.is_token_expired.store(true, Ordering::Relaxed);

    let (status, log) = cluster.wait_for_exit("db-3").await;
    assert!(status.success() && !cluster.data_dir("db-3").exists(), "{log}");
    wait_for_members(&cluster, 3).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn removed_pod_hands_off_its_only_copy_and_rejoins_without_deleted_keys() {
    let (mut cluster, api) = four_pods().await;
    let mut keys = Vec::new();
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        if cluster.preference_list(key).await[..3].contains(&"db-3".to_owned()) {
            keys.push(key);
        }
    }
    let [deleted, only_copy, ..] = keys[..] else { panic!("db-3 owns too few keys: {keys:?}") };
    let written = cluster.client(&["db-3"]).put(deleted, "old").await.unwrap();
    let others = ["db-0", "db-1", "db-2"];
    others.iter().for_each(|name| cluster.kill(name));
    cluster.run("db-3", &["put", only_copy, "kept", "--consistency", "one"]).await.text();
    cluster.kill("db-3");

    api.scale(3);
    cluster.restart(&others).await;
    wait_for_members(&cluster, 3).await;
    cluster.client(&["db-0"]).delete(deleted, written.context).await.unwrap();
    assert_eq!(cluster.run("db-0", &["get", only_copy, "--consistency", "all"]).await.code, Some(1));

    api.scale(4);
    cluster.restart(&["db-3"]).await;
    cluster.wait_for_exit("db-3").await;
    cluster.restart(&["db-3"]).await;
    wait_for_members(&cluster, 4).await;
    assert_eq!(cluster.run("db-0", &["get", only_copy, "--raw"]).await.text(), "kept");
    assert_eq!(cluster.run("db-3", &["get", deleted, "--consistency", "all"]).await.code, Some(1));
}

#[tokio::test]
async fn zone_comes_from_the_label_of_the_machine() {
    let mut cluster = TestCluster::empty().await;
    let api = FakeApi::start(&mut cluster).await;
    api.put("/api/v1/namespaces/test/pods/db-0", json!({}), json!({ "nodeName": "worker" }));
    api.put("/api/v1/nodes/worker", json!({ "rack": "east" }), json!({}));
    CommandOutput::run(cluster.node_command("db-0").args(["--zone-label", "room"]), b"")
        .await
        .assert_failed(2, &["worker has no label room"]);

    cluster.add("db-0", &["--zone-label", "rack"]).await;
    wait_for_members(&cluster, 1).await;
    let status = cluster.client(&["db-0"]).admin().status().await.unwrap();
    assert_eq!(status.members[0].zone.as_deref(), Some("east"));
}
