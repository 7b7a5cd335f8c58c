#!/usr/bin/env bash
# Run the arm64 files of `make release` under qemu-user: tests/install/arm64.sh
# The image, the wheel and the Debian package each load their C libraries and print their version.
cd "$(dirname "$0")/../.." && source deploy/common.sh
scripts/need.sh qemu-aarch64-static:qemu-user-static
install_buildah

work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT
buildah() { command buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs "$@"; }
root=$(buildah mount "$(buildah from --quiet --arch arm64 "oci-archive:$(echo dist/weave-image-*.oci.tar)")")
cp -L "$(command -v qemu-aarch64-static)" "$root/qemu"
cp tests/scripts/load_libraries.py "$root"
# This is the CPU of a Raspberry Pi 4. The default CPU has pointer authentication, whose emulation triples the time.
emulate() { chroot "$root" /qemu -cpu cortex-a72 "$@"; }

emulate /lib/ld-linux-aarch64.so.1 --list /usr/sbin/nft >/dev/null  # nft itself needs netlink, which qemu-user lacks
emulate /usr/sbin/haproxy -v | sed -n 1p
emulate -E CNI_COMMAND=VERSION /opt/weave/cni/weave-net < /dev/null
echo
echo -n "image: "
emulate /opt/weave/bin/python3 /load_libraries.py /opt/weave

.venv/bin/python -m zipfile --extract dist/weave_network-*_aarch64.whl "$root/wheel"
echo -n "wheel: "
emulate -E PYTHONPATH=/wheel /opt/weave/bin/python3 /load_libraries.py /wheel

dpkg-deb --fsys-tarfile dist/weave_*_arm64.deb | tar -x -C "$root"
echo -n "deb: "
emulate /usr/lib/weave/bin/python3 /load_libraries.py /usr/lib/weave
