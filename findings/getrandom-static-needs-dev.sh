#!/usr/bin/env bash
# getrandom 0.4.4 (Rust): a binary that is statically linked with glibc cannot get random numbers without /dev
#
# Guess:   A static binary needs no files: the crate makes the system call of its name, however it is linked.
# Instead: It looks for glibc's function at run time. A static binary finds none, so it opens /dev/random and /dev/urandom,
#          and fails without them. 0.2 makes the system call.
# Matters: Who tries an image's files with chroot, or runs a static binary in a bare jail. Give it both devices, or build
#          with --cfg getrandom_backend="linux_getrandom". Needs user namespaces.
. "$(dirname "$0")/lib/run.sh"

CARGO_BUILD_TARGET=$(rustc --print host-tuple)
export CARGO_BUILD_TARGET
for flags in '' '--cfg getrandom_backend="linux_getrandom"'; do
  RUSTFLAGS="-C target-feature=+crt-static $flags" rust 'getrandom = "=0.4.4"' \
    'old = { package = "getrandom", version = "=0.2.17" }' >with-dev <<'RUST'
fn main() {
    println!("0.2: {}, 0.4: {}", old::getrandom(&mut [0; 8]).is_ok(), getrandom::fill(&mut [0; 8]).is_ok());
}
RUST
  echo "with /dev $(cat with-dev); without $(unshare --map-root-user --root "target/$CARGO_BUILD_TARGET/debug" /finding)"
done >seen
expect_lines seen <<'END'
with /dev 0.2: true, 0.4: true; without 0.2: true, 0.4: false
with /dev 0.2: true, 0.4: true; without 0.2: true, 0.4: true
END
