#!/usr/bin/env bash
# Run a command on a copy of this checkout in a fresh, minimal system: scripts/fresh.sh SUITE COMMAND...
#
#   scripts/fresh.sh trixie make demo
#
# The system is made by debootstrap (root), once per suite, below build/fresh; MIRROR names its archive. Each run works
# on a copy, in namespaces of its own for mounts and processes: nothing stays mounted, running or on the disk. What is
# committed is copied, and what was built in dist/. If KEEP names a new directory, a run that succeeds leaves its copy there.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { echo "fresh: $*" >&2; exit 1; }
[ $# -ge 2 ] || { echo "usage: $0 SUITE COMMAND..." >&2; exit 2; }
[ "$(id -u)" = 0 ] || fail "only root can make a system: try sudo"
suite=$1; shift
scripts/programs.sh fresh

base=build/fresh/$suite
if [ ! -d "$base" ]; then
    echo "fresh: making a minimal system of $suite"
    mkdir -p build/fresh
    rm -rf "$base.new"
    options=(--variant=minbase '--include=ca-certificates,git,make')
    if grep -qs debian-archive "/usr/share/debootstrap/scripts/$suite"; then  # not a suite of Ubuntu
        options+=("--keyring=$PWD/requirements/debian-archive-keyring.gpg")
    fi
    debootstrap "${options[@]}" "$suite" "$base.new" ${MIRROR:+"$MIRROR"} \
        > "$base.log" 2>&1 || fail "debootstrap failed: $(tail -n 1 "$base.log")"
    mv "$base.new" "$base"
fi

root=$(mktemp -d -p "$PWD/build/fresh" "run-$suite.XXXXXX")
trap 'rm -rf --one-file-system "$root"' EXIT
cp -a --reflink=auto "$base/." "$root"
cp -L /etc/resolv.conf "$root/etc/resolv.conf"
printf '127.0.0.1 localhost fresh\n::1 localhost\n' > "$root/etc/hosts"
echo force-unsafe-io > "$root/etc/dpkg/dpkg.cfg.d/throwaway"  # the copy need not survive a power cut
git clone --quiet --no-local . "$root/root/weave"
if [ -d dist ]; then cp -r dist "$root/root/weave"; fi

# A network with a certificate authority or a proxy of its own is described by these variables.
kept=(PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "TERM=${TERM:-dumb}")
for name in PIP_CERT SSL_CERT_FILE MIRROR http_proxy https_proxy no_proxy; do
    if [ -n "${!name:-}" ]; then kept+=("$name=${!name}"); fi
done
for file in "${PIP_CERT:-}" "${SSL_CERT_FILE:-}"; do
    if [ -n "$file" ]; then install -D -m 644 "$file" "$root$file"; fi
done

# pivot_root, not chroot: the kernel refuses user namespaces in a chroot, and `nsenter --mount` would leave it.
# shellcheck disable=SC2016
env -i "${kept[@]}" unshare --mount --pid --fork --kill-child --ipc --uts bash -euc '
    root=$1; shift
    mount --bind "$root" "$root"
    mount -t proc proc "$root/proc"
    for place in sys dev; do mount --rbind "/$place" "$root/$place"; done
    for place in run tmp; do mount -t tmpfs tmpfs "$root/$place"; done
    hostname fresh
    cd "$root"
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    cd /root/weave
    "$@"
    exit  # bash stays as process 1, which must reap orphans
' fresh "$root" "$@"
if [ -n "${KEEP:-}" ]; then mv -T "$root" "$KEEP"; fi
