//! A fuzz target that feeds arbitrary datagrams, requests and responses, with and without a valid header, to
//! one node of a small cluster, and advances time. The node must not panic or send an oversized datagram.
//!
//! Run `RUSTC_BOOTSTRAP=1 cargo fuzz run handle` in `crates/membership`. To check that the target still
//! builds, run `cargo check` in `crates/membership/fuzz`.

#![no_main]

use std::time::Duration;

use chinwag_membership::{
    ClusterParameters, Config, DATAGRAM_BYTES_MAX, ExchangeId, Generation, KeySpace, MemberRecord,
    Membership, MonotonicTime, Name, Partitioner, Partitions, ReplicationFactor, SwimInput, SwimOutput,
    Tokens,
};
use libfuzzer_sys::fuzz_target;

/// The number of members that the fuzzed node knows, including itself.
const MEMBERS: u16 = 4;
/// The header sizes of a datagram (version and parameters digest) and of an exchange (version).
const HEAD_BYTES: [usize; 2] = [5, 1];

fuzz_target!(|data: &[u8]| {
    let mut machine = settled(0);
    let from = record(1).gossip;
    let genuine = first_datagram(settled(1));
    let mut now = MonotonicTime::ORIGIN;
    let mut rest = data;
    while let Some((&[kind, length, pause], after)) = rest.split_first_chunk() {
        let (garbage, after) = after.split_at(usize::from(length).min(after.len()));
        rest = after;
        let head = if kind & 4 == 0 { &[][..] } else { &genuine[..HEAD_BYTES[usize::from(kind & 3 != 0)]] };
        let bytes = &[head, garbage].concat();
        let exchange = ExchangeId(u64::from(kind >> 3));
        let input = match kind & 3 {
            0 => SwimInput::Datagram { from, bytes },
            1 => SwimInput::Request { exchange, from, bytes },
            2 => SwimInput::Response { exchange, bytes },
            _ => SwimInput::Failed { exchange },
        };
        // The input may be accepted or rejected.
        machine.handle(now, input).ok();
        drain(&mut machine);
        now = now + Duration::from_millis(10) * u32::from(pause);
        while let Some(due) = machine.deadline().filter(|due| *due <= now) {
            machine.handle_deadline(due);
            drain(&mut machine);
        }
    }
});

fn drain(machine: &mut Membership) {
    while let Some(output) = machine.poll() {
        if let SwimOutput::Datagram { bytes, .. } = output {
            assert!(bytes.len() <= DATAGRAM_BYTES_MAX);
        }
    }
}

/// Returns the first datagram that a node sends, which is a probe.
fn first_datagram(mut machine: Membership) -> Vec<u8> {
    while let Some(due) = machine.deadline() {
        machine.handle_deadline(due);
        while let Some(output) = machine.poll() {
            if let SwimOutput::Datagram { bytes, .. } = output {
                return bytes;
            }
        }
    }
    unreachable!("a settled member probes for ever")
}

fn settled(host: u16) -> Membership {
    let others = (0..MEMBERS).filter(|other| *other != host).map(|other| {
        let config = Config::default().validate().expect("the defaults are in range");
        let machine =
            Membership::new(config, record(other), founding(), Vec::new(), 0, MonotonicTime::ORIGIN);
        machine.expect("the record keeps the rules").me().clone()
    });
    let config = Config::default().validate().expect("the defaults are in range");
    let machine = Membership::converged(config, record(host), founding(), others, 1, MonotonicTime::ORIGIN);
    machine.expect("the record keeps the rules")
}

fn founding() -> ClusterParameters {
    ClusterParameters {
        partitions: Partitions::default(),
        partitioner: Partitioner::Md5,
        key_space: KeySpace::Bytes,
        initial_n: ReplicationFactor::default(),
    }
}

fn record(host: u16) -> MemberRecord {
    MemberRecord {
        name: Name::new(format!("m{host}")).expect("it is short and plain"),
        directory_id: u64::from(host),
        generation: Generation::new(1).expect("it is low"),
        revision: 0,
        address: ([127, 0, 0, 1], 7_000 + host).into(),
        gossip: ([127, 0, 0, 1], 8_000 + host).into(),
        tokens: Tokens::default(),
        version: "0.0.0".to_owned(),
    }
}
