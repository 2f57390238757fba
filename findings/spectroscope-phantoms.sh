#!/usr/bin/env bash
# spectroscope 0.1.0 (Rust): a set history passes as linearizable even if an element is read before its add, or without a successful add
#
# Guess:   SetFullChecker::linearizable() finds an element that is read too early as it finds one that appears late.
# Instead: An element read before its add began, after its add had failed, or never added at all counts as stable, and
#          the history as valid.
# Matters: A store that returns what nobody wrote, or applies what it refused, passes.
. "$(dirname "$0")/lib/run.sh"

rust 'spectroscope = "=0.1.0"' >seen <<'RUST'
use spectroscope::{History, Op, Pid, SetFullChecker};

fn main() {
    let (writer, reader) = (Pid(0), Pid(1));
    let read = |at: usize, seen: Vec<u32>| [Op::read_invoke(at, reader), Op::read_ok(at + 1, reader, seen)];
    let add = |at: usize| [Op::add_invoke(at, writer, 1), Op::add_ok(at + 1, writer, 1)];
    let refused = [Op::add_invoke(0, writer, 1), Op::add_fail(1, writer, 1)];
    for (name, operations) in [
        ("an element is read before its add begins", [read(0, vec![1]), add(2), read(4, vec![1])].concat()),
        ("an element is read whose add failed", [refused, read(2, vec![1])].concat()),
        ("an element is read that nobody added", [add(0), read(2, vec![1, 99])].concat()),
        ("an element is missing once after its add", [add(0), read(2, vec![]), read(4, vec![1])].concat()),
    ] {
        let mut history = History::new();
        for (at, operation) in operations.into_iter().enumerate() {
            history.push(operation.at_millis(at as u64));
        }
        println!("{name}: {:?}", SetFullChecker::linearizable().check(&history).valid);
    }
}
RUST
expect_lines seen <<'END'
an element is read before its add begins: Valid
an element is read whose add failed: Valid
an element is read that nobody added: Valid
an element is missing once after its add: Invalid
END
