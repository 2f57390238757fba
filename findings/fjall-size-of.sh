#!/usr/bin/env bash
# fjall 3.1.13 (Rust): serializable transactions do not track size_of as a read, which allows write skew
#
# Guess:   If two transactions each see that the other's key is absent and insert their own, the second commit is
#          refused, however they looked.
# Instead: So it is with get and contains_key, but size_of is not noted as a read. Both commit: write skew.
# Matters: It hits who asks for the size because it tells whether a key is there without reading its value.
. "$(dirname "$0")/lib/run.sh"

rust 'fjall = "=3.1.13"' 'tempfile = "3"' >seen <<'RUST'
use fjall::{Keyspace, KeyspaceCreateOptions, OptimisticTxDatabase, OptimisticWriteTx, Readable};

type Look = fn(&OptimisticWriteTx, &Keyspace, &str) -> bool;

fn main() {
    let folder = tempfile::tempdir().unwrap();
    let database = OptimisticTxDatabase::builder(folder.path()).open().unwrap();
    let looks: [(&str, Look); 3] = [
        ("get", |transaction, keyspace, key| transaction.get(keyspace, key).unwrap().is_some()),
        ("contains_key", |transaction, keyspace, key| transaction.contains_key(keyspace, key).unwrap()),
        ("size_of", |transaction, keyspace, key| transaction.size_of(keyspace, key).unwrap().is_some()),
    ];
    for (name, is_there) in looks {
        let keyspace = database.keyspace(name, KeyspaceCreateOptions::default).unwrap();
        let mut first = database.write_tx().unwrap();
        let mut second = database.write_tx().unwrap();
        for (transaction, mine, other) in [(&mut first, "ann", "bob"), (&mut second, "bob", "ann")] {
            assert!(!is_there(transaction, keyspace.inner(), other));
            transaction.insert(keyspace.inner(), mine, "on call");
        }
        first.commit().unwrap().unwrap();
        println!("looked with {name}: {} committed", if second.commit().unwrap().is_ok() { "both" } else { "one" });
    }
}
RUST
expect_lines seen <<'END'
looked with get: one committed
looked with contains_key: one committed
looked with size_of: both committed
END
