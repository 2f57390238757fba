#!/usr/bin/env bash
# Makes a Debian package in target/, of what deploy/build.sh builds or of the binary that is given, and prints its path. Needs dpkg-dev.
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
cat LICENSE-MIT crates/observer/vendor/LICENSES.txt | put usr/share/doc/chinwag/copyright
gzip -9n <CHANGELOG.md | put usr/share/doc/chinwag/changelog.gz
"$binary" completions bash | put usr/share/bash-completion/completions/chinwag
"$binary" completions zsh | put usr/share/zsh/vendor-completions/_chinwag
"$binary" completions fish | put usr/share/fish/vendor_completions.d/chinwag.fish
"$binary" man --out "$root/usr/share/man/man1"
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
Description: key-value cluster that measures its own staleness
 Its members find each other by gossip, take writes while some of them cannot
 be reached, and bring their copies back together afterwards.
END
package=./target/chinwag_${version}_$architecture.deb
mkdir -p target
dpkg-deb --root-owner-group -Zgzip --build "$root" "$package" >&2
echo "$package"
