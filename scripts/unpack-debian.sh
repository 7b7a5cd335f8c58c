#!/usr/bin/env bash
# Unpack Debian packages and their dependencies: scripts/unpack-debian.sh SUITE ARCH DIRECTORY PACKAGE...
# Nothing is installed, and no package script runs. The .deb files stay in DIRECTORY/var/cache/apt/archives.
# The machine's own apt sources and keys are not used, so it may run Ubuntu. MIRROR replaces all of Debian's archives.
# A second run with the same arguments does nothing, unless DIRECTORY.stamp was deleted.
set -euo pipefail
suite=$1 architecture=$2 directory=$3
shift 3
if [ -d "$directory" ] && [ "$(cat "$directory.stamp" 2>/dev/null)" = "$suite $architecture $*" ]; then exit 0; fi
echo "unpacking Debian $suite for $architecture into $directory"
rm -rf "$directory" "$directory.stamp"
mkdir -p "$directory"

# apt reads the keyring as another user, who may be unable to enter the checkout.
keyring=$(mktemp --suffix=.gpg)
trap 'rm -f "$keyring"' EXIT
cat "$(dirname "$0")/../requirements/debian-archive-keyring.gpg" > "$keyring"
chmod 644 "$keyring"
sources=("${MIRROR:-http://deb.debian.org/debian} $suite")
if [ -z "${MIRROR:-}" ] && [ "$suite" != sid ]; then
    sources+=("http://deb.debian.org/debian $suite-updates" "http://security.debian.org/debian-security $suite-security")
fi
# A machine that uses a snapshot of the archive has configured apt to accept expired Release files.
checks_expiry=true
if command -v apt-config >/dev/null; then eval "$(apt-config shell checks_expiry Acquire::Check-Valid-Until/b)"; fi
for source in "${sources[@]}"; do echo "deb [signed-by=$keyring] $source main"; done |
    mmdebstrap --quiet --mode=root --variant=extract --architectures="$architecture" --include="$*" \
        --aptopt='Acquire::Retries "3"' --aptopt="Acquire::Check-Valid-Until \"$checks_expiry\"" \
        --skip=check/qemu --skip=cleanup/apt/cache "$suite" "$directory" -
echo "$suite $architecture $*" > "$directory.stamp"
