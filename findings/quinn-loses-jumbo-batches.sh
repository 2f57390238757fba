#!/usr/bin/env bash
# quinn 0.11.12 (Rust): with 9,000-byte jumbo frames, batched packets are lost and the connection falls back to 1,200 bytes
#
# Guess:   On a path with an MTU of 9,000 or more, letting MTU discovery go up to 8,952 gives larger packets and more throughput.
# Instead: quinn hands Linux up to ten packets in one call, whatever their size. Above 6,550 bytes each that is more than the 64 KiB of
#          a UDP send; the error is swallowed, all ten count as lost, and the path is taken for a black hole.
# Matters: Who tunes for a data centre's jumbo frames gets smaller packets than by default. An upper bound of 6,500 works.
. "$(dirname "$0")/lib/run.sh"

rust 'quinn = { version = "=0.11.12", default-features = false, features = ["rustls-ring", "runtime-tokio"] }' \
  'rcgen = { version = "0.14", default-features = false, features = ["ring"] }' \
  'tokio = { version = "1", features = ["macros", "rt", "time"] }' >seen <<'RUST'
use quinn::rustls::{RootCertStore, pki_types::PrivatePkcs8KeyDer};
use quinn::{ClientConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig, TokioRuntime, TransportConfig};
use std::{net::UdpSocket, sync::Arc, time::Duration};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    for most in [6500, 8952] {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let server = ServerConfig::with_single_cert(vec![made.cert.der().clone()], key.into()).unwrap();
        let mut config = EndpointConfig::default();
        config.max_udp_payload_size(most).unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let server = Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime)).unwrap();

        let (mut roots, mut transport) = (RootCertStore::empty(), TransportConfig::default());
        roots.add(made.cert.der().clone()).unwrap();
        transport.mtu_discovery_config(Some(MtuDiscoveryConfig::default().upper_bound(most).clone()));
        let mut config = ClientConfig::with_root_certificates(roots.into()).unwrap();
        config.transport_config(transport.into());
        let client = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let dialled = client.connect_with(config, server.local_addr().unwrap(), "localhost").unwrap();
        let (sender, receiver) = tokio::join!(dialled, async { server.accept().await.unwrap().await });
        let (sender, receiver) = (sender.unwrap(), receiver.unwrap());
        while sender.stats().path.current_mtu < most - 100 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        // One message after the other, each smaller than the receiver's buffer.
        for _ in 0..300 {
            let mut stream = sender.open_uni().await.unwrap();
            stream.write_all(&[7; 100_000]).await.unwrap();
            stream.finish().unwrap();
            receiver.accept_uni().await.unwrap().read_to_end(100_000).await.unwrap();
        }
        let path = sender.stats().path;
        let (lost, is_black_hole) = (path.lost_packets > 0, path.black_holes_detected > 0);
        println!("up to {most}: packets lost {lost}, black hole {is_black_hole}, MTU now {}", path.current_mtu);
    }
}
RUST
expect_lines seen <<'END'
up to 6500: packets lost false, black hole false, MTU now 6500
up to 8952: packets lost true, black hole true, MTU now 1200
END
