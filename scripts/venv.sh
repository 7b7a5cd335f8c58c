#!/usr/bin/env bash
# Provide a tool's virtual environment: scripts/venv.sh DIRECTORY PYTHON PINS
# A second run with the same interpreter and pins does nothing.
set -euo pipefail
directory=$1 python=$2 pins=$3

exec 9< "$pins"
flock 9
wanted=$("$python" --version; cat "$pins")
[ "$(cat "$directory/installed.txt" 2>/dev/null)" != "$wanted" ] || exit 0
"$python" -m venv --clear "$directory"
"$directory/bin/python" -m pip install --quiet --disable-pip-version-check --require-hashes -r "$pins"
echo "$wanted" > "$directory/installed.txt"
