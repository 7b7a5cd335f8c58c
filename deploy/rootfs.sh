#!/usr/bin/env bash
# Write the root file system of the node image for ARCH: deploy/rootfs.sh DIRECTORY
#
# Debian's packages are only extracted. No program of the image's architecture runs, so a cross build needs no emulator, and
# the image has no package manager.
cd "$(dirname "$0")/.." && source deploy/common.sh

root=$1
arch=${ARCH:-$(native_arch)}
SUITE=trixie
PACKAGES=(
    nftables iptables iproute2 kmod haproxy containernetworking-plugins ca-certificates libgcc-s1 libssl3t64
    base-files base-passwd bash coreutils dash findutils grep libc-bin mount sed util-linux
)
# Sets created by nft 1.1.2 or newer crash the older nft of a node or of kube-proxy (kubernetes#136786).
NFT_SUITE=bookworm
BASES=build/rootfs

# unpack SUITE ARCH PACKAGE...: unpack into BASES/SUITE/ARCH. That expires after a day, so that the image gets security updates.
unpack() {
    mkdir -p "$BASES/$1"
    find "$BASES/$1" -maxdepth 1 -name "$2.stamp" -mtime +0 -delete
    scripts/unpack-debian.sh "$1" "$2" "$BASES/$1/$2" "${@:3}"
}

# Replace nft and its library with those of NFT_SUITE. Their dependencies stay those of SUITE.
downgrade_nft() {
    local package archives=var/cache/apt/archives
    for package in nftables libnftables1; do
        dpkg-deb --fsys-tarfile "$root/$archives/$package"_*.deb | tar --list | grep -v '/$' | (cd "$root" && xargs rm -f)
        rm "$root/$archives/$package"_*.deb
        cp "$BASES/$NFT_SUITE/$arch/$archives/$package"_*.deb "$root/$archives"
        dpkg-deb --fsys-tarfile "$root/$archives/$package"_*.deb | tar --extract --keep-directory-symlink -C "$root"
    done
}

# Vulnerability scanners and the SBOM read the package list where distroless images have it.
record_packages() {
    local package
    mkdir -p "$root/var/lib/dpkg/status.d"
    for package in "$root"/var/cache/apt/archives/*.deb; do
        dpkg-deb --field "$package" Package Source Version Architecture \
            > "$root/var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
    done
}

# Do what the packages' maintainer scripts would do.
configure() {
    cp "$root/usr/share/base-passwd/passwd.master" "$root/etc/passwd"
    cp "$root/usr/share/base-passwd/group.master" "$root/etc/group"
    cp "$root/usr/share/libc-bin/nsswitch.conf" "$root/etc"
    awk 1 "$root"/usr/share/ca-certificates/mozilla/*.crt > "$root/etc/ssl/certs/ca-certificates.crt"
    rm -rf "$root"/var/{run,lock}
    ln -s /run "$root/var/run"
    ln -s /run/lock "$root/var/lock"
    local family command
    for family in iptables ip6tables; do
        for command in "" -save -restore; do ln -s xtables-nft-multi "$root/usr/sbin/$family$command"; done
    done
}

# Licences stay: they are the files `copyright`.
prune() {
    find "$root/usr/share/doc" -type f ! -name copyright -delete
    find "$root/usr/lib/cni" -type f ! -name loopback ! -name portmap -delete
    rm -rf "$root"/usr/share/{bash-completion,info,lintian,locale,man,zsh} "$root"/usr/lib/*-linux-gnu/gconv \
        "$root"/etc/{apt,hostname,resolv.conf} "$root"/var/{cache,lib}/apt "${root:?}"/dev/*
}

scripts/need.sh mmdebstrap:mmdebstrap musl-gcc:musl-tools || exit 1
unpack "$SUITE" "$arch" "${PACKAGES[@]}"
unpack "$NFT_SUITE" "$arch" nftables
rm -rf "$root"
cp -a "$BASES/$SUITE/$arch" "$root"
downgrade_nft
record_packages
configure
prune

home=$root/opt/weave
ARCH=$arch deploy/bundle.sh "$home" /opt/weave
install -m 755 deploy/weave-host "$home/bin"
install -D -m 755 weave/cni/weave-net "$home/cni/weave-net.py"
if [ "$arch" != "$(native_arch)" ]; then CC=$(compiler_for "$arch") && export CC; fi
scripts/cni-program.sh "$home/cni/weave-net"
# Bytecode depends on the Python version, but not on the architecture.
.venv/bin/python -m compileall -q --invalidation-mode unchecked-hash -s "$root" -p / "$home/lib"
