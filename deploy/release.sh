#!/usr/bin/env bash
# Builds all release files in target/dist/. The archive and the Debian package contain the store alone, as a static binary.
# One Python wheel has only the client, and the platform wheel also has the full program, with the study tools. The other
# files are the Helm chart and SHA256SUMS. The script publishes nothing.
#
# Usage: deploy/release.sh [STORE_BINARY FULL_BINARY]
#
# Without the binaries, the script runs deploy/build.sh for each. Requires Linux, dpkg-dev, helm and pip.
set -euo pipefail
umask 022
binary=${1:+$(realpath -e -- "$1")}
full=${1:+$(realpath -e -- "${2:?usage: deploy/release.sh [STORE_BINARY FULL_BINARY]}")}
cd "$(dirname "$0")/.."
hash dpkg-deb dpkg-shlibdeps readelf helm python3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
dist=$work/dist
mkdir "$dist"
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
expect_version() {
  [ "$2" = "$version" ] || { echo "error: $1 has version $2, but Cargo.toml has $version" >&2 && exit 1; }
}
expect_version "the chart" "$(sed -n 's/^version: //p' deploy/helm/chinwag/Chart.yaml)"
expect_version "the Python client" "$(sed -n 's/^version = "\(.*\)"/\1/p' clients/python/pyproject.toml)"
build_wheel() { python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$dist" ./clients/python; }

# The quick steps come first, so that they cannot fail after the long build.
helm package deploy/helm/chinwag --destination "$dist" >/dev/null
build_wheel

static=(-C target-feature=+crt-static -C strip=symbols)
[ -n "$binary" ] || binary=$(deploy/build.sh "${static[@]}")
[ -n "$full" ] || full=$(deploy/build.sh --study "${static[@]}")
for program in "$binary" "$full"; do expect_version "$program" "$("$program" --version | cut -d' ' -f2)"; done
has_study_tools() { "$1" generate schema >/dev/null 2>&1; }
if has_study_tools "$binary" || ! has_study_tools "$full"; then
  echo "error: the first binary must lack the Cargo feature \`study\`, and the second must have it" >&2 && exit 1
fi
is_dynamic() { [[ $(readelf --dynamic "$1") == *NEEDED* ]] && echo "warning: $1 is not statically linked" >&2; }
machine=$(uname -m)
name=chinwag-$version-$machine-linux
if is_dynamic "$binary"; then name+=-dynamic; fi
# A static binary needs no C library, so its wheel suits distributions with glibc and with musl.
platform=manylinux_2_17_$machine.musllinux_1_1_$machine
if is_dynamic "$full"; then platform=linux_$machine; fi

root=$work/$name
install -D --strip "$binary" "$root/chinwag"
install -m 644 README.md CHANGELOG.md LICENSE-* deploy/systemd/chinwag.service deploy/debian/node.toml "$root"
"$binary" generate man --out "$root/man/man1" >&2
mkdir "$root/completions"
for shell in bash zsh fish; do "$binary" generate completions "$shell" >"$root/completions/chinwag.$shell"; done
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
  --file "$dist/$name.tar.gz" --directory "$work" "$name"

install --strip "$full" "$work/chinwag"
CHINWAG_WHEEL_BINARY=$work/chinwag CHINWAG_WHEEL_PLATFORM=$platform build_wheel

package=$(deploy/debian/build.sh "$binary")
mv "$package" "$dist"

(cd "$dist" && sha256sum chinwag* >SHA256SUMS)
rm -rf target/dist
mv "$dist" target/dist
printf '%s\n' target/dist/*
