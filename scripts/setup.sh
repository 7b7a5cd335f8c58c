#!/usr/bin/env bash
# Install what the project needs for one purpose: scripts/setup.sh [demo|build|check|test|test-all|bench].
# First Python and the missing programs of requirements/programs.txt, then the pinned Python packages into .venv. A second run
# takes well under a second.
set -euo pipefail
cd "$(dirname "$0")/.."

purpose=${1:-test-all}
case "$purpose" in
    demo) purposes=(demo); pins=(requirements/runtime.txt requirements/build.txt) ;;
    build) purposes=(build); pins=(requirements/runtime.txt requirements/build.txt) ;;
    check) purposes=(check); pins=(requirements/dev.txt) ;;
    test) purposes=(check test); pins=(requirements/dev.txt) ;;
    test-all) purposes=(check test test-all); pins=(requirements/dev.txt) ;;
    bench) purposes=(check test test-all bench docker-28); pins=(requirements/dev.txt) ;;
    *) echo "usage: $0 [demo|build|check|test|test-all|bench]" >&2; exit 2 ;;
esac

python=$(scripts/python.sh)
# Without root the demo needs a user namespace. If the system forbids that, fail before the programs are installed.
if [ "$purpose" = demo ]; then "$python" -B -m weave.lab.userns true; fi
scripts/programs.sh "${purposes[@]}"

# .venv/.installed holds what is there: the hash of the pins and of what is compiled, one line for each file of pins
wanted() { cat "$@" pyproject.toml weave/net/sleeve/io/*.[ch] weave/dns/*.[ch] | sha256sum | cut -d' ' -f1; }
stamp=.venv/.installed
for files in "${pins[*]}" requirements/dev.txt; do  # what the tests need is enough for the demo too
    # shellcheck disable=SC2086
    if [ -f "$stamp" ] && grep -qx "$(wanted $files)" "$stamp"; then exit 0; fi
done
echo "setup: installing the pinned Python packages into .venv"
[ -x ".venv/bin/python$(< .python-version)" ] || "$python" -m venv --clear .venv
pip() { .venv/bin/python -m pip install --quiet --disable-pip-version-check "$@"; }
# shellcheck disable=SC2046
pip --require-hashes $(printf -- '-r %s ' "${pins[@]}")
pip --no-deps --no-build-isolation --editable .
wanted "${pins[@]}" > "$stamp"
