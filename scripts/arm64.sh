#!/usr/bin/env bash
# Run arm64 Python under qemu-user, with weave's C libraries cross-compiled: scripts/arm64.sh ARGUMENT...
#
#   build/arm64/root/       Debian 12's C library and OpenSSL
#   build/arm64/python/     the CPython that a release bundles
#   build/arm64/packages/   the Python packages that have compiled code; the others come from .venv
#   build/arm64/libraries/  the C libraries
set -euo pipefail
cd "$(dirname "$0")/.."
arm64=$PWD/build/arm64
compiled='cffi|cryptography|hypothesis|msgpack|pyyaml'

scripts/unpack-debian.sh bookworm arm64 "$arm64/root" libssl3 libgcc-s1

pins=$(awk -v names="^($compiled)==" '/^[^ ]/ { is_wanted = $0 ~ names } is_wanted' requirements/dev.txt)
wanted=$(echo "$pins"; cat requirements/cpython.txt)
if [ "$(cat "$arm64/pins.txt" 2>/dev/null)" != "$wanted" ]; then
    rm -rf "$arm64/packages" "$arm64/python"
    scripts/rattler.sh python "$(< .python-version):aarch64" "$arm64/python" "$arm64/python"
    .venv/bin/python -m pip install --quiet --disable-pip-version-check --require-hashes --no-deps --no-compile \
        --only-binary :all: --platform manylinux2014_aarch64 --platform manylinux_2_28_aarch64 \
        --target "$arm64/packages" -r <(echo "$pins")
    .venv/bin/python -m compileall -q "$arm64/packages" "$arm64/python/lib/python$(< .python-version)"  # slow under emulation
    echo "$wanted" > "$arm64/pins.txt"
fi

mkdir -p "$arm64/libraries"
CC=aarch64-linux-gnu-gcc scripts/native.sh "$arm64/libraries/libfastpath.so" weave/net/sleeve/io/*.c
CC=aarch64-linux-gnu-gcc scripts/native.sh "$arm64/libraries/libreplycache.so" weave/dns/*.c

PYTHONPATH=$arm64/packages:$(echo "$PWD"/.venv/lib/python3*/site-packages) TEST_LIBRARIES=$arm64/libraries \
    exec qemu-aarch64-static -L "$arm64/root" "$arm64/python/bin/python3" "$@"
