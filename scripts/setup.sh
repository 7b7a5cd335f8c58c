#!/usr/bin/env bash
# Install what the project needs for one purpose: scripts/setup.sh [demo|test|bench], `test` unless told otherwise.
# Debian packages that are missing, then the pinned Python packages into .venv. Safe to run again: what is there already
# costs well under a second.
set -euo pipefail
cd "$(dirname "$0")/.."

purpose=${1:-test}
python="${PYTHON:-python3}"
# program:package
DEMO=(ip:iproute2 nft:nftables sysctl:procps dig:bind9-dnsutils tcpdump:tcpdump ping:iputils-ping)
TEST=("${DEMO[@]}" iperf3:iperf3 dnsmasq:dnsmasq-base cc:gcc /usr/include/stdio.h:libc6-dev
      musl-gcc:musl-tools /usr/lib/cni/bridge:containernetworking-plugins)
BENCH=("${TEST[@]}" unbound:unbound dnsperf:dnsperf conntrack:conntrack curl:curl haproxy:haproxy dockerd:docker.io
       /usr/bin/busybox:busybox-static)
case "$purpose" in
    demo) needed=("${DEMO[@]}"); pins=(requirements/runtime.txt requirements/build.txt) ;;
    test) needed=("${TEST[@]}"); pins=(requirements/dev.txt) ;;
    bench) needed=("${BENCH[@]}"); pins=(requirements/dev.txt) ;;
    *) echo "usage: $0 [demo|test|bench]" >&2; exit 2 ;;
esac

if ! command -v "$python" >/dev/null; then
    needed+=("$python:python3" "$python:python3-venv")
elif ! "$python" -c 'import ensurepip' 2>/dev/null; then
    needed+=("the module ensurepip:python3-venv")
fi
scripts/need.sh "${needed[@]}" || exit 1

"$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || {
    echo "setup: Python 3.11 or newer is needed, $python is $("$python" --version); set PYTHON=..." >&2
    exit 1
}

# .venv/.installed holds what is there: the hash of the pins and of what is compiled, one line for each file of pins
wanted() { cat "$@" pyproject.toml weave/net/sleeve/io/*.[ch] weave/dns/prebuilt.c | sha256sum | cut -d' ' -f1; }
stamp=.venv/.installed
for files in "${pins[*]}" requirements/dev.txt; do  # what the tests need is enough for the demo too
    # shellcheck disable=SC2086
    if [ -f "$stamp" ] && grep -qx "$(wanted $files)" "$stamp"; then exit 0; fi
done
echo "setup: installing the pinned Python packages into .venv"
[ -x .venv/bin/python ] || "$python" -m venv .venv
pip() { .venv/bin/python -m pip install --quiet --disable-pip-version-check "$@"; }
# shellcheck disable=SC2046
pip --require-hashes $(printf -- '-r %s ' "${pins[@]}")
pip --no-deps --no-build-isolation --editable .
wanted "${pins[@]}" > "$stamp"
