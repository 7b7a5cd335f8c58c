#!/usr/bin/env bash
# Build user-mode Linux from Debian's kernel source, unless it is cached, and print its directory (needs root and x86-64).
#
# Debian's own user-mode-linux package lacks WireGuard and the nftables family `inet`. The source is that of sid,
# because Debian 13's lacks `seccomp=on`, which makes system calls faster. All checkouts share the cache. Its key is
# the list of options; to get a newer source, delete the directory.
set -euo pipefail
cd "$(dirname "$0")/.."

options=$(sed 's/#.*//' tests/testbed/vm/uml.config | xargs printf 'CONFIG_%s=y\n' | LC_ALL=C sort)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/weave
tree=$cache/uml-$(sha256sum <<< "$options" | cut -c1-12)

kernel_make() {
    MAKEFLAGS= make --silent -C "$work/linux" --jobs="$(nproc)" ARCH=um "$@"
}

build() {
    [ "$(uname -m)" = x86_64 ] || { echo "user-mode Linux needs x86-64; use a kernel with WireGuard and ESP"; exit 1; }
    scripts/programs.sh uml uml-build
    work=$(mktemp -d -p "$cache")
    trap 'rm -rf "$work"' EXIT
    scripts/unpack-debian.sh sid amd64 "$work/debian" linux-source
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

mkdir -p "$cache"
exec 9< "$cache"
flock 9
[ -d "$tree" ] || build >&2
echo "$tree"
