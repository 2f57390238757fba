//! Tests of clusters that use the operator's own certificate authority.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chinwag_client::{Client, ClientIdentity, Consistency, EndpointKind};
use chinwag_protocol::tls::{NodeTls, TlsFiles, TlsMode};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    date_time_ymd,
};

use crate::cluster::TestCluster;
use crate::credentials::create_token;
use crate::disaster::wait_for_warnings;
use crate::http::{HTTP, curl};
use crate::process::{CommandOutput, Process, satisfied, wait_until};

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// Creates an authority, and writes its certificate to `NAME.crt`.
    fn new(cluster: &TestCluster, name: &str) -> Self {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        write_pem(cluster, &format!("{name}.crt"), "CERTIFICATE", issuer.der());
        Self(issuer)
    }

    /// Writes `FILE.crt` and `FILE.key`. Returns the flags that use them, and that trust `ca.crt`.
    fn issue(&self, cluster: &TestCluster, file: &str, params: &CertificateParams) -> [String; 3] {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        let [cert_file, key_file] = ["crt", "key"].map(|extension| format!("{file}.{extension}"));
        write_pem(cluster, &cert_file, "CERTIFICATE", certificate.der());
        write_pem(cluster, &key_file, "PRIVATE KEY", &key.serialize_der());
        [("ca", "ca.crt"), ("cert", &cert_file), ("key", &key_file)]
            .map(|(flag, file)| format!("--tls-{flag}={}", cluster.path(file).display()))
    }
}

fn write_pem(cluster: &TestCluster, file: &str, label: &str, der: &[u8]) {
    let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
    std::fs::write(cluster.path(file), text).unwrap();
}

fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn node() -> CertificateParams {
    CertificateParams::new([EndpointKind::Member.server_name().to_owned()]).unwrap()
}

fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(2001, 1, 1);
    params
}

fn server_only(mut params: CertificateParams) -> CertificateParams {
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params
}

fn with<'a>(arguments: &[&'a str], flags: &'a [String]) -> Vec<&'a str> {
    arguments.iter().copied().chain(flags.iter().map(String::as_str)).collect()
}

#[tokio::test]
async fn each_faulty_certificate_gives_its_own_error() {
    let mut cluster = TestCluster::empty().await;
    let [ca, other] = ["ca", "other"].map(|name| Authority::new(&cluster, name));
    for (issuer, params, error) in [
        (&other, node(), "untrusted authority"),
        (&ca, CertificateParams::new(["db.example".to_owned()]).unwrap(), "lacks the DNS name"),
        (&ca, CertificateParams::new(["*.chinwag.internal".to_owned()]).unwrap(), "wildcard"),
        (&ca, server_only(node()), "key usage"),
    ] {
        let mut command = cluster.node_command("a");
        command.args(issuer.issue(&cluster, "node", &params)).current_dir(cluster.path(""));
        CommandOutput::run(&mut command, b"").await.assert_failed(2, &["node.crt", error]);
    }

    let root = ca.issue(&cluster, "node", &node());
    cluster.add("a", &with(&["--n", "1"], &root)).await;
    let create = ["auth", "credential", "create", "alice", "--certificate", "--role", "read-only"];
    cluster.run("a", &with(&create, &root)).await.text();
    let only_ca = cluster.run("a", &with(&["get", "k"], &root[..1])).await;
    only_ca.assert_failed(2, &["--token-file", "--tls-cert"]);
    for (issuer, params, error) in [
        (&ca, expired(named("alice")), "expired"),
        (&other, named("alice"), "untrusted authority"),
        (&ca, named("bob"), r#"name "bob" matches no"#),
        (&ca, server_only(named("alice")), "key usage"),
        (&ca, named("alice"), r#""alice" does not have the permission write:default/k"#),
    ] {
        let flags = issuer.issue(&cluster, "client", &params);
        cluster.run("a", &with(&["put", "k", "v"], &flags)).await.assert_failed(2, &[error]);
    }
}

#[tokio::test]
async fn a_starting_node_waits_until_its_certificate_is_valid() {
    let cluster = TestCluster::empty().await;
    let ca = Authority::new(&cluster, "ca");
    let key = KeyPair::generate().unwrap();
    let flags = ca.issue(&cluster, "node", &node());
    write_pem(&cluster, "node.key", "PRIVATE KEY", &key.serialize_der());
    let replace_certificate = |params: CertificateParams| {
        write_pem(&cluster, "next.crt", "CERTIFICATE", params.signed_by(&key, &ca.0).unwrap().der());
        std::fs::rename(cluster.path("next.crt"), cluster.path("node.crt")).unwrap();
    };
    replace_certificate(expired(node()));
    let mut command = cluster.node_command("a");
    command.args(flags).args(["--listen", "127.0.0.1:0", "--log-file", "log"]).current_dir(cluster.path(""));
    let renew = async {
        let log = || std::fs::read_to_string(cluster.path("log")).unwrap_or_default();
        wait_until("the node warns", async || {
            satisfied(log().contains("node.crt: the certificate is expired"), log())
        })
        .await;
        replace_certificate(node());
    };
    tokio::join!(Process::spawn_until_output(&mut command, "127.0.0.1"), renew);
}

#[tokio::test]
async fn a_node_reloads_valid_files_and_ignores_invalid_ones() {
    let mut cluster = TestCluster::empty().await;
    let ca = Authority::new(&cluster, "ca");
    let flags = ca.issue(&cluster, "node", &node());
    let old_client = ca.issue(&cluster, "old", &node());
    cluster.add("a", &with(&["--n", "1"], &flags)).await;
    let reload = async |expected| {
        cluster.signal("a", "HUP");
        wait_until(expected, async || satisfied(cluster.log("a").contains(expected), cluster.log("a"))).await;
    };

    std::fs::copy(cluster.path("old.key"), cluster.path("node.key")).unwrap();
    reload("does not belong to the certificate").await;
    cluster.run("a", &with(&["cluster", "members"], &old_client)).await.text();

    Authority::new(&cluster, "ca").issue(&cluster, "node", &node());
    reload("reloaded the node's certificates").await;
    cluster.run("a", &with(&["cluster", "members"], &flags)).await.text();
    let rejected = cluster.run("a", &with(&["cluster", "members"], &old_client)).await;
    rejected.assert_failed(2, &["rejected the local certificate"]);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn a_running_cluster_moves_from_the_secret_to_an_authority() {
    let mut cluster = TestCluster::start(&["a", "b"], &["--n", "2"]).await;
    cluster.run("a", &["bucket", "create", "locks", "--kind", "register"]).await.text();
    let flags = Authority::new(&cluster, "ca").issue(&cluster, "node", &node());
    let token = create_token(&cluster, "app", "read-write").await;
    let secret_ca = cluster.run("a", &["auth", "secret", "ca"]).await;
    let both = std::fs::read_to_string(cluster.path("ca.crt")).unwrap() + secret_ca.text();
    std::fs::write(cluster.path("both.crt"), both).unwrap();
    let identity = ClientIdentity::Token { token: cluster.path("app.token"), ca: cluster.path("both.crt") };

    for mode in ["accept", "prefer", "require"] {
        for name in ["a", "b"] {
            cluster.interrupt(name).await;
            cluster.set_flags(name, &with(&[&HTTP[..], &["--n", "2", "--tls-mode", mode]].concat(), &flags));
            cluster.restart(&[name]).await;
            let client = Client::connect_as(&cluster.address(name).to_string(), identity.clone()).unwrap();
            wait_until("both nodes store a write", async || {
                let written = client.put(format!("{mode}-{name}"), "v").consistency(Consistency::All).await;
                satisfied(written.is_ok(), written)
            })
            .await;
            client.close().await;
        }
    }

    // The node's gateway reaches registers over QUIC, now with the node's certificate.
    let url = format!("{}/v1/buckets/locks/keys/k", cluster.url("b"));
    assert_eq!(curl(&url, &["--oauth2-bearer", &token]).await.json()["code"], "no-value");

    // A holder of the secret is rejected even if it trusts the nodes' authority.
    let files = TlsFiles {
        ca: cluster.path("ca.crt"),
        cert: cluster.path("node.crt"),
        key: cluster.path("node.key"),
    };
    let tls = NodeTls { certificates: files.read().unwrap(), mode: TlsMode::Accept };
    let credential =
        ClientIdentity::Secret(cluster.secret_path()).tls_identity().unwrap().with_node_tls(Some(&tls));
    let error = Client::new(&[cluster.address("a")], &credential).unwrap().members().await.unwrap_err();
    assert!(error.to_string().contains("rejected the local certificate"), "{error}");
}

#[tokio::test]
async fn status_reports_nodes_that_trust_different_authorities() {
    let mut cluster = TestCluster::start(&["a"], &[]).await;
    let flags = Authority::new(&cluster, "ca").issue(&cluster, "node", &node());
    let seed = cluster.address("a").to_string();
    cluster.add("b", &with(&["--seed-node", &seed, "--tls-mode=accept"], &flags)).await;
    wait_for_warnings(&cluster, "a", &["--tls-ca differs", "(accept on b; none on a)"]).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn expiry_metrics_cover_chains_authorities_and_credentials() {
    let mut cluster = TestCluster::empty().await;
    let ca = Authority::new(&cluster, "ca");
    let mut flags = ca.issue(&cluster, "node", &node()).to_vec();
    ca.issue(&cluster, "http", &node());
    ca.issue(&cluster, "old", &expired(named("old")));
    for file in ["ca.crt", "http.crt"] {
        let both = [file, "old.crt"].map(|part| std::fs::read(cluster.path(part)).unwrap());
        std::fs::write(cluster.path(file), both.concat()).unwrap();
    }
    for (flag, file) in [("cert", "http.crt"), ("key", "http.key")] {
        flags.push(format!("--http-{flag}={}", cluster.path(file).display()));
    }
    cluster.add("a", &with(&[HTTP, ["--tls-mode", "accept"]].concat(), &flags)).await;
    let token =
        cluster.run("a", &["auth", "credential", "create", "app", "--role=monitor", "--expires=1d"]).await;
    let listed = cluster.run("a", &["auth", "credential", "list", "--json"]).await.json();
    let token_expiry = listed["credentials"][0]["expires_at_ms"].as_i64().unwrap() / 1000;
    let old_expiry = expired(node()).not_after.unix_timestamp();

    let url = format!("{}/metrics", cluster.url("a"));
    let metrics = curl(&url, &["--insecure", "--oauth2-bearer", token.text().trim()]).await;
    for line in [
        format!("chinwag_certificate_expiry_timestamp_seconds{{channel=\"data\"}} {old_expiry}\n"),
        format!("chinwag_http_certificate_expiry_timestamp_seconds {old_expiry}\n"),
        format!("chinwag_credential_expiry_timestamp_seconds {token_expiry}\n"),
    ] {
        assert!(metrics.text().contains(&line), "{line} is not in\n{}", metrics.text());
    }
}
