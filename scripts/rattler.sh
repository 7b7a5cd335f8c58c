#!/usr/bin/env bash
# Run scripts/conda_packages.py with its library: scripts/rattler.sh ARGUMENT...
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")

python3 -c 'import ensurepip' 2>/dev/null || "$root/scripts/need.sh" "the module ensurepip:python3-venv"
"$root/scripts/venv.sh" "$root/build/rattler" python3 "$root/requirements/rattler.txt"
exec "$root/build/rattler/bin/python" "$root/scripts/conda_packages.py" "$@"
