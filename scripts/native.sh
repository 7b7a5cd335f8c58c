#!/usr/bin/env bash
# Build a hardened shared library for ctypes: scripts/native.sh OUTPUT SOURCE... [COMPILER OPTION...]
# The libraries read unauthenticated datagrams in a process that runs as root. CC names a cross compiler.
# The RUNPATH makes dlopen ignore the RPATH of a bundled CPython. So the sleeve uses the host's OpenSSL, which an upgrade
# of weave does not replace.
set -euo pipefail
output=$1
shift
exec "${CC:-cc}" -shared -fPIC -O2 -Wall -Wextra -Wpedantic -Wshadow -Wconversion \
    -fstack-protector-strong -fstack-clash-protection -U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=2 \
    -Wl,-Bsymbolic,-z,relro,-z,now,-z,noexecstack,--enable-new-dtags,-rpath,'$ORIGIN' -o "$output" "$@" -ldl
