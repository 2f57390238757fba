#!/usr/bin/env bash
# Shows that the random simulation notices when a recovery fix is undone: benches/undo-disk-fixes.sh [SEEDS_MAX].
# Builds a copy of the committed tree in which the variable UNDO selects one of five old faults, and runs seeds until each
# fault breaks an invariant. Fails if a fault goes unnoticed, or if a run fails with no fault selected.
set -euo pipefail
seeds_max=${1:-1000}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git -C "$(dirname "$0")/.." archive HEAD | tar -xm -C "$work"
cd "$work"

python3 - <<'PYTHON'
import pathlib

def undo(number, path, fixed, undone):
    file = pathlib.Path("crates", path)
    text = file.read_text()
    assert text.count(fixed) == 1, f"{file} has changed: update fault {number} in this script"
    is_selected = f'std::env::var("UNDO").is_ok_and(|undo| undo == "{number}")'
    file.write_text(text.replace(fixed, undone.replace("UNDONE", is_selected)))

# Salvage leaves out the two column families of registers.
undo(1, "storage/src/engine/sstables/file.rs", "entries.extend(block.entries);",
     "entries.extend(block.entries.into_iter().filter(|it| !(UNDONE && matches!(it.key.user_key[0], 6 | 7))));")
# A corrupt end of the WAL is always taken for a torn write.
undo(2, "storage/src/engine/wal/recovery.rs", "replay.end(is_last_segment_missing);",
     "if !UNDONE { replay.end(is_last_segment_missing); }")
# A hole in unsynced data is taken for corruption.
undo(3, "storage/src/engine/wal/recovery.rs", "if self.history.exists { self.history.synced }",
     "if self.history.exists && !UNDONE { self.history.synced }")
# Start-up does not get past a corrupt block. It gives up here, where it used to loop.
undo(4, "storage/src/store/opening.rs", "engine.salvage()?;", "if !UNDONE { engine.salvage()?; }")
# The nodes' reports are compared with the next epoch.
undo(5, "topology/src/change.rs", "let at_risk = self.partitions_at_risk(",
     "let at_risk = if UNDONE { self.successor() } else { self.clone() }.partitions_at_risk(")
PYTHON
cargo build --quiet --locked
binary=${CARGO_TARGET_DIR:-target}/debug/chinwag

observe() { # SCENARIO SEEDS
  "$binary" experiment run "$1" --seeds "$2" --workload registers --rate 60 --clients 12 --records 100 --deletes 0.2 \
    --no-shrink --out out
}

for fault in 1 2 3 4 5; do
  for ((first = 1; first <= seeds_max; first += 4)); do
    for scenario in disk-outage disk-faults; do
      UNDO=$fault observe $scenario $first..$((first + 3)) >seen && continue
      broken=$(grep -m 1 '^seed .* failed:' seen)
      read -r _ seed _ <<<"$broken"
      observe $scenario "$seed..$seed" >/dev/null
      echo "fault $fault: $scenario, ${broken:0:160}"
      continue 3
    done
  done
  echo "fault $fault: not noticed in $seeds_max seeds"
  exit 1
done
