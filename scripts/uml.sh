#!/usr/bin/env bash
# Build user-mode Linux from Debian's kernel source, unless it is cached, and print its directory (needs root and x86-64).
# With --key, only print the cache key.
#
# Debian's own user-mode-linux package lacks WireGuard and the nftables family `inet`. The source is that of sid,
# because Debian 13's lacks `seccomp=on`, which makes system calls faster. All checkouts share the cache. Its key is
# the source's version and a hash of the options. Debian drops old sources, so the version cannot be pinned: a checkout
# looks it up once. To get a newer source, delete build/programs/sid+kernel.
set -euo pipefail
cd "$(dirname "$0")/.."

options=$(sed 's/#.*//' tests/testbed/vm/uml.config | xargs printf 'CONFIG_%s=y\n' | LC_ALL=C sort)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/weave
metapackage=build/programs/sid+kernel

choose_key() {
    scripts/programs.sh uml-version >&2
    [ -f $metapackage/versions ] || { echo "cannot look up the version of Debian sid's kernel" >&2; exit 1; }
    key=uml-$(cut -f2 $metapackage/versions)-$(sha256sum <<< "$options" | cut -c1-12)
    tree=$cache/$key
}

kernel_make() {
    MAKEFLAGS= make --silent -C "$work/linux" --jobs="$(nproc)" ARCH=um "$@"
}

build() {
    [ "$(uname -m)" = x86_64 ] || { echo "user-mode Linux needs x86-64; use a kernel with WireGuard and ESP"; exit 1; }
    scripts/programs.sh uml uml-build
    work=$(mktemp -d -p "$cache")
    trap 'rm -rf "$work"' EXIT
    scripts/unpack-debian.sh sid amd64 "$work/debian" linux-source
    # sid may have changed since this checkout looked the version up
    dpkg-deb --show "$work"/debian/var/cache/apt/archives/linux-source_*.deb > $metapackage/versions
    choose_key
    [ ! -d "$tree" ] || return 0
    mkdir "$work/linux" "$work/tree"
    tar -C "$work/linux" --strip-components=1 -xf "$work"/debian/usr/src/linux-source-*.tar.xz

    echo "$options" > "$work/options"
    kernel_make KCONFIG_ALLCONFIG="$work/options" allnoconfig
    if grep -vxFf "$work/linux/.config" "$work/options"; then
        echo "these options were renamed or lack a dependency; update tests/testbed/vm/uml.config"
        exit 1
    fi
    echo "building user-mode Linux in $tree"
    kernel_make
    kernel_make INSTALL_MOD_PATH="$work/tree" modules_install  # for modprobe, which needs the list of built-in modules
    cp "$work/linux/linux" "$work/tree"
    mv "$work/tree" "$tree"
}

choose_key
if [ "${1:-}" = --key ]; then echo "$key"; exit; fi
mkdir -p "$cache"
exec 9< "$cache"
flock 9
[ -d "$tree" ] || build >&2
echo "$tree"
