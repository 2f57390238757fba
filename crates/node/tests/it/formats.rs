//! Tests that pin the bytes of the client and peer messages, so that nodes and clients of earlier releases keep
//! working. CONTRIBUTING.md explains how to change a message.
//!
//! Each file in `tests/fixtures` holds the messages that one release has added. A fixture has two lines: the
//! message's type with its bytes in hexadecimal, and the [description](describe) of those bytes.

mod describe;

use std::path::Path;

use chinwag_node::peer_protocol::{ExchangeFrame, PeerRequest, PeerResponse};
use chinwag_protocol::codec::{decode, encode};
use chinwag_protocol::wire::{Request, Response};
use describe::{VariantCoverage, describe};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[test]
fn every_message_variant_has_a_fixture_and_keeps_its_bytes() {
    let mut coverage = VariantCoverage::new();
    for file in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for fixture in text.trim_end().split("\n\n") {
            let (header, recorded) = fixture.split_once('\n').unwrap_or((fixture, ""));
            let (message_type, hex) = header.split_once(' ').unwrap();
            let check = match message_type {
                "Request" => check::<Request>,
                "Response" => check::<Response>,
                "PeerRequest" => check::<PeerRequest>,
                "PeerResponse" => check::<PeerResponse>,
                "ExchangeFrame" => check::<ExchangeFrame>,
                unknown => panic!("{unknown} is not a message type"),
            };
            assert_eq!(check(&parse_hex(hex), &mut coverage).as_deref(), Ok(recorded), "{header}");
        }
    }
    assert_eq!(coverage.get("Request::Get"), Some(&true), "the fixtures are missing");
    coverage.retain(|_, has_fixture| !*has_fixture);
    assert!(coverage.is_empty(), "these variants need a fixture: {:?}", coverage.keys());
}

/// Returns the description of a message, or an error unless the message decodes and is encoded as `bytes` again.
fn check<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    coverage: &mut VariantCoverage,
) -> Result<String, String> {
    let encoded = encode(&decode::<T>(bytes).map_err(|error| error.to_string())?);
    if encoded != bytes {
        return Err(format!("the message is now encoded as {encoded:x}"));
    }
    // The first byte is the protocol version.
    describe::<T>(&bytes[1..], coverage).map_err(|error| error.to_string())
}

fn parse_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|start| u8::from_str_radix(&hex[start..start + 2], 16).unwrap()).collect()
}
