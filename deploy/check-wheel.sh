#!/usr/bin/env bash
# Checks that a platform wheel from deploy/release.sh works without Rust. The script installs the wheel in a new virtual
# environment, and runs the demo, the sample notebooks and the cart's tests with neither cargo nor chinwag on the PATH.
#
# Usage: deploy/check-wheel.sh WHEEL
#
# Requires python3 with its module venv. pip downloads the wheel's dependencies.
set -euo pipefail
wheel=$(realpath -e -- "${1:?usage: deploy/check-wheel.sh WHEEL}")
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp clients/python/*.ipynb examples/*shopping_cart.py "$work"
cd "$work"

python3 -I -m venv venv
venv/bin/python -I -m pip install --quiet --disable-pip-version-check "${wheel}[notebook,testing]" nbclient
[ -x venv/bin/chinwag ] || { echo "error: $wheel has no binary; pass the wheel whose name contains \"linux\"" >&2 && exit 1; }

# Runs a program of the virtual environment, which is not activated, with no other program on the PATH.
isolated() { env --ignore-environment HOME="$work" PATH="$work/empty" "$work/venv/bin/$1" "${@:2}"; }

isolated chinwag demo
for notebook in *.ipynb; do
  isolated jupyter-execute --output=executed "$notebook"
  grep --quiet '"image/png"' executed.ipynb || { echo "error: $notebook drew no figure" >&2 && exit 1; }
done
isolated pytest --quiet test_shopping_cart.py
echo "${wheel##*/} ran the demo, the notebooks and the cart's tests."
