#!/usr/bin/env bash
# Build the Debian package for ARCH: deploy/deb.sh [DIRECTORY]  (default: dist)
#
# One package serves Debian 12 and Ubuntu 22.04 and newer. It has weave's Python and dependencies in /usr/lib/weave.
cd "$(dirname "$0")/.." && source deploy/common.sh

MAINTAINER="The maintainers of weave <maintainers@localhost>"
out=${1:-dist}
arch=${ARCH:-$(native_arch)}
debian_version=$(sed -E 's/^([0-9.]*[0-9])\.?(a|b|rc|dev)/\1~\2/' <<< "$version")
root=build/deb/$arch
home=$root/usr/lib/weave

rm -rf "$root"
mkdir -p "$root/DEBIAN" "$root/usr/bin" "$root/usr/lib/systemd/system" "$out"
ARCH=$arch deploy/bundle.sh "$home" /usr/lib/weave
mv "$home/share" "$root/usr/share"
for program in weave weave-npc weave-sleeve; do ln -s "../lib/weave/bin/$program" "$root/usr/bin/$program"; done
for unit in weave weave-npc; do
    sed 's|/opt/weave/bin/|/usr/bin/|' "weave/install/systemd/$unit.service" > "$root/usr/lib/systemd/system/$unit.service"
done
install -D -m 755 weave/cni/weave-net "$root/usr/libexec/netavark/weave"
sed -i '1s|/usr/bin/|/usr/lib/weave/bin/|' "$root/usr/libexec/netavark/weave"
gzip -9n "$root"/usr/share/man/man1/*.1
install -D -m 644 deploy/debian/copyright "$root/usr/share/doc/weave/copyright"
install -D -m 644 deploy/debian/lintian-overrides "$root/usr/share/lintian/overrides/weave"
gzip -9n < CHANGELOG.md > "$root/usr/share/doc/weave/NEWS.gz"
gzip -9n > "$root/usr/share/doc/weave/changelog.gz" <<END
weave ($debian_version) unstable; urgency=medium

  * See NEWS.gz.

 -- $MAINTAINER  $(date --utc --rfc-email --date="@${SOURCE_DATE_EPOCH:-$(date +%s)}")
END
install -m 755 deploy/debian/{pre,post}{inst,rm} "$root/DEBIAN"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) > "$root/DEBIAN/md5sums"
cat > "$root/DEBIAN/control" <<END
Package: weave
Version: $debian_version
Architecture: $arch
Maintainer: $MAINTAINER
Installed-Size: $(du -sk "$root/usr" | cut -f1)
Depends: libc6 (>= 2.$MIN_GLIBC_MINOR), libgcc-s1, libssl3, nftables, kmod, ca-certificates
Suggests: haproxy (>= 2.6), iproute2, python3
Section: net
Priority: optional
Description: network for containers that needs nothing but the hosts it runs on
 Containers on all hosts share one network, get addresses without a central
 server, and find each other by name.
END
find "$root" -type d -exec chmod 755 {} +
# Forges replace a ~ in the name of a file, so the name has the Python form of the version.
package=$out/weave_${version}_$arch.deb
dpkg-deb --root-owner-group -Zxz -z3 --build "$root" "$package" >/dev/null
echo "deb: $package"
