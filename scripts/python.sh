#!/usr/bin/env bash
# Print the path of a Python interpreter: scripts/python.sh [VERSION]  (default: that of .python-version)
# If the machine lacks that version, the build of requirements/cpython.txt is installed in build/.
set -euo pipefail
cd "$(dirname "$0")/.."
version=${1:-$(< .python-version)}

if "python$version" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null; then exit; fi
prefix=$PWD/build/python$version
exec 9< requirements/cpython.txt
flock 9
pins=$(grep "^$version:$(uname -m) " requirements/cpython.txt) || { echo "install Python $version first" >&2; exit 1; }
if [ "$(cat "$prefix/.packages" 2>/dev/null)" != "$pins" ]; then
    echo "installing Python $version into build/python$version" >&2
    rm -rf "$prefix"
    scripts/rattler.sh python "$version:$(uname -m)" "$prefix" "$prefix" >&2
    echo "$pins" > "$prefix/.packages"
fi
echo "$prefix/bin/python$version"
