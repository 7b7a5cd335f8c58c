#!/usr/bin/env bash
# Install programs that Debian lacks from conda-forge, into PREFIX/bin: scripts/conda.sh PREFIX PACKAGE[=VERSION]...
# A second run with the same packages does nothing.
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: $0 PREFIX PACKAGE[=VERSION]..." >&2; exit 2; }
prefix=$(realpath -m "$1")
shift

[ "$(cat "$prefix/.packages" 2>/dev/null)" != "$*" ] || exit 0
echo "installing $* into $prefix"
rm -rf "$prefix"
"$(dirname "$0")/rattler.sh" install "$prefix" "$@"
echo "$*" > "$prefix/.packages"
