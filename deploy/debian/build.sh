#!/usr/bin/env bash
# Builds a Debian package in target/ and prints its path. Requires dpkg-dev.
# Usage: deploy/debian/build.sh [BINARY]. BINARY is a build of the store alone. Without BINARY, the script first runs deploy/build.sh.
set -euo pipefail
umask 022
binary=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
[ -n "$binary" ] || binary=$(deploy/build.sh)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/debian/chinwag
put() { install -D -m 644 /dev/stdin "$root/$1"; }

install -D --strip "$binary" "$root/usr/bin/chinwag"
install -D deploy/debian/{postinst,prerm} -t "$root/DEBIAN"
put lib/systemd/system/chinwag.service <deploy/systemd/chinwag.service
put etc/chinwag/node.toml <deploy/debian/node.toml
put DEBIAN/conffiles <<</etc/chinwag/node.toml
put usr/share/doc/chinwag/copyright <LICENSE-MIT
gzip -9n <CHANGELOG.md | put usr/share/doc/chinwag/changelog.gz
"$binary" generate completions bash | put usr/share/bash-completion/completions/chinwag
"$binary" generate completions zsh | put usr/share/zsh/vendor-completions/_chinwag
"$binary" generate completions fish | put usr/share/fish/vendor_completions.d/chinwag.fish
"$binary" generate man --out "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man1/*

version=$("$binary" --version | cut -d' ' -f2 | tr - '~') architecture=$(dpkg --print-architecture)
libraries=$(cd "$work" && touch debian/control && dpkg-shlibdeps -O "$root/usr/bin/chinwag" | cut -d= -f2-)
put DEBIAN/control <<END
Package: chinwag
Version: $version
Architecture: $architecture
Maintainer: ${DEBFULLNAME:-The chinwag developers} <${DEBEMAIL:-developers@chinwag.example}>
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: adduser, procps${libraries:+, $libraries}
Section: database
Priority: optional
Description: Dynamo-style key-value store that measures its own staleness
 chinwag is a leaderless, eventually consistent key-value store. It accepts
 writes while nodes are unreachable, and repairs the replicas afterward.
END
package=./target/chinwag_${version}_$architecture.deb
mkdir -p target
dpkg-deb --root-owner-group -Zgzip --build "$root" "$package" >&2
echo "$package"
