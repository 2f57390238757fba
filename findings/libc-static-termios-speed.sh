#!/usr/bin/env bash
# libc 0.2.191 and nix 0.31.4 (Rust): a static glibc binary no longer links once it is instrumented for PGO
#
# Guess:   A program that links with +crt-static also links with -Cprofile-generate.
# Instead: libc binds the terminal speed functions to versioned symbols, which the static glibc does not define. The
#          linker normally discards nix's unused wrappers of these functions, but instrumentation keeps them.
# Matters: Static release builds with profile-guided optimization of programs that use nix's `term` feature, as
#          rustyline does. Link the instrumented binary dynamically. Needs x86-64 Linux with glibc.
. "$(dirname "$0")/lib/run.sh"

export CARGO_BUILD_TARGET=x86_64-unknown-linux-gnu CARGO_PROFILE_DEV_LTO=true CARGO_PROFILE_DEV_OPT_LEVEL=3
for flags in -Ctarget-feature=+crt-static -Cprofile-generate '-Ctarget-feature=+crt-static -Cprofile-generate'; do
  RUSTFLAGS=$flags rust 'libc = "=0.2.191"' 'nix = { version = "=0.31.4", features = ["term"] }' >output 2>&1 <<'RUST' || true
fn main() {
    let _ = nix::sys::termios::tcgetattr(std::io::stdin());
    println!("linked");
}
RUST
  echo "$flags: $(grep -o -m1 '^linked$\|cfsetospeed@GLIBC_2.2.5' output)"
done >seen
expect_lines seen <<'END'
-Ctarget-feature=+crt-static: linked
-Cprofile-generate: linked
-Ctarget-feature=+crt-static -Cprofile-generate: cfsetospeed@GLIBC_2.2.5
END
