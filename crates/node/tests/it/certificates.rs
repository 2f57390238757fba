//! Certificates from the operator's authority that expire while the nodes run.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chinwag_client::{Client, EndpointKind, TlsEnvironment, TlsFiles};
use chinwag_node::membership::Partitions;
use chinwag_node::storage::MemoryEngine;
use chinwag_node::{Environment, Node};
use chinwag_protocol::tls::{NodeTls, TlsMode};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};

use crate::support::{
    ManualClock, environment_with, poll_until, quiet_config, secret, until_converged, wall_time,
};

const DAY: Duration = Duration::from_hours(24);

fn issue(authority: &CertifiedIssuer<'_, KeyPair>, validity: Duration) -> NodeTls {
    let mut params = CertificateParams::new([EndpointKind::Member.server_name().to_owned()]).unwrap();
    params.not_after = date_time_ymd(1970, 1, 1) + wall_time() + validity;
    let key = KeyPair::generate().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, label: &str, der: &[u8]| {
        let path = directory.path().join(name);
        let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
        std::fs::write(&path, text).unwrap();
        path
    };
    let files = TlsFiles {
        ca: write("ca", "CERTIFICATE", authority.der()),
        cert: write("cert", "CERTIFICATE", params.signed_by(&key, authority).unwrap().der()),
        key: write("key", "PRIVATE KEY", &key.serialize_der()),
    };
    NodeTls { certificates: files.read().unwrap(), mode: TlsMode::Require }
}

#[tokio::test]
async fn node_is_not_safe_to_stop_while_the_certificate_of_a_peer_has_expired() {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let clock = ManualClock::off_by(0);
    let mut nodes = Vec::new();
    for (name, days) in [("a", 9), ("b", 9), ("c", 1)] {
        let mut config = quiet_config(name, 3, &Vec::from_iter(&nodes));
        config.parameters.partitions = Partitions::new(4).unwrap();
        config.tls = Some(issue(&authority, days * DAY));
        let environment = Environment {
            seed: [name.as_bytes()[0]; 32],
            clock: clock.clone(),
            tls: TlsEnvironment { time: clock.clone(), ..TlsEnvironment::default() },
            ..environment_with(Arc::new(MemoryEngine::new()))
        };
        nodes.push(Node::start(config, &secret(), environment).await.unwrap());
    }
    nodes[0].init_cluster().await.unwrap();
    until_converged(&Vec::from_iter(&nodes)).await;
    let status = async |index: usize| {
        Client::in_process(nodes[index].in_process()).admin().probed_status().await.unwrap()
    };
    let is_safe = async || status(0).await.unsafe_to_stop.is_empty();
    poll_until("a is safe to stop", &is_safe).await;

    clock.advance(2 * DAY);
    assert!(!is_safe().await);
    poll_until("the status names the cause", async || {
        status(0)
            .await
            .unsafe_to_stop
            .concat()
            .contains("new connections to c fail: the certificate is expired")
    })
    .await;
    assert!(status(2).await.stop_warnings.concat().contains("of c has expired"));

    nodes[2].set_tls(&issue(&authority, 9 * DAY)).unwrap();
    poll_until("a is safe to stop again", &is_safe).await;
}
