//! Tests that pin the bytes of the client and peer messages. CONTRIBUTING.md explains how to change a message.
//!
//! A fixture has two lines: the message's type with its bytes in hexadecimal, and the [description](describe) of those bytes.

mod describe;

use chinwag_node::peer_protocol::{
    ExchangeFrame, PeerRequest, PeerResponse, PreviousPeerRequest, PreviousPeerResponse, PreviousRequest,
    PreviousResponse,
};
use chinwag_protocol::codec::{decode, encode};
use chinwag_protocol::wire::{Request, TimedResponse};
use describe::{VariantCoverage, describe};
use serde::Serialize;
use serde::de::DeserializeOwned;

type Check = fn(&[u8], &mut VariantCoverage) -> Result<String, String>;

#[test]
fn every_message_variant_has_a_fixture_and_keeps_its_bytes() {
    let mut coverage =
        check_fixtures(include_str!("../fixtures/this_release.txt"), |message| match message {
            "Request" => check::<Request>,
            "Response" => check::<TimedResponse>,
            "PeerRequest" => check::<PeerRequest>,
            "PeerResponse" => check::<PeerResponse>,
            "ExchangeFrame" => check::<ExchangeFrame>,
            unknown => panic!("{unknown} is not a message type"),
        });
    assert_eq!(coverage.get("KeyRequest::Read"), Some(&true), "the fixtures are missing");
    coverage.retain(|_, has_fixture| !*has_fixture);
    assert!(coverage.is_empty(), "these variants need a fixture: {:?}", coverage.keys());
}

#[test]
fn messages_of_the_previous_release_keep_their_bytes() {
    check_fixtures(include_str!("../fixtures/previous_release.txt"), |message| match message {
        "Request" => check::<PreviousRequest>,
        "Response" => check::<PreviousResponse>,
        "PeerRequest" => check::<PreviousPeerRequest>,
        "PeerResponse" => check::<PreviousPeerResponse>,
        "ExchangeFrame" => check::<ExchangeFrame>,
        unknown => panic!("{unknown} is not a message type"),
    });
}

/// Asserts that each of `fixtures` has its recorded description, and returns the variants that they contain.
fn check_fixtures(fixtures: &str, check_of: fn(&str) -> Check) -> VariantCoverage {
    let mut coverage = VariantCoverage::new();
    for fixture in fixtures.trim_end().split("\n\n") {
        let (header, recorded) = fixture.split_once('\n').unwrap_or((fixture, ""));
        let (message, hex) = header.split_once(' ').unwrap();
        assert_eq!(check_of(message)(&parse_hex(hex), &mut coverage).as_deref(), Ok(recorded), "{header}");
    }
    coverage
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
