# shellcheck shell=bash disable=SC2034
# What the build scripts share. They source this file in the root of the checkout.
#
# ARCH names the Debian architecture to build for: amd64 or arm64. The default is that of this machine.
# WHEEL_DIRECTORY has the wheels that deploy/bundle.sh uses. By default, each script builds its wheel.
set -euo pipefail

DEFAULT_REPOSITORY=weave.local/weave
MIN_GLIBC_MINOR=34  # RHEL 9; Ubuntu 22.04 has 35
version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' weave/__init__.py)

fail() { echo "$(basename "$0" .sh): $*" >&2; exit 1; }
pip() { .venv/bin/python -m pip --quiet --disable-pip-version-check "$@"; }

native_arch() { uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/'; }

machine_of() {
    case $1 in
        amd64) echo x86_64 ;;
        arm64) echo aarch64 ;;
        *) fail "cannot build for $1; the supported architectures are amd64 and arm64" ;;
    esac
}

# compiler_for ARCH: print the C compiler for an architecture, and install it if it is missing.
compiler_for() {
    if [ "$1" = "$(native_arch)" ]; then
        scripts/need.sh cc:gcc /usr/include/stdio.h:libc6-dev >&2 || exit 1
        echo cc
        return
    fi
    local triplet; triplet=$(machine_of "$1")-linux-gnu || exit 1
    scripts/need.sh "$triplet-gcc:gcc-${triplet//_/-}" "/usr/$triplet/include/stdio.h:libc6-dev-$1-cross" >&2 || exit 1
    echo "$triplet-gcc"
}

# Debian 13's buildah only recommends netavark, but creates no container without it. Debian 12's buildah does not need
# netavark, and installing netavark there would change Podman's default network backend.
install_buildah() {
    scripts/need.sh buildah:buildah
    if dpkg --compare-versions "$(command buildah --version | cut -d' ' -f3)" ge 1.35; then
        scripts/need.sh /usr/lib/podman/netavark:netavark
    fi
}

# set_image REPOSITORY TAG DIRECTORY...: make the manifests, the chart and the examples in the directories use an image.
set_image() {
    local repository=$1 tag=$2
    shift 2
    grep -rlE "$DEFAULT_REPOSITORY|^appVersion: " "$@" | xargs sed -i -E \
        -e "s|$DEFAULT_REPOSITORY:[0-9][0-9A-Za-z.-]*[0-9A-Za-z]|$repository:$tag|" \
        -e "s|repository: $DEFAULT_REPOSITORY\$|repository: $repository|" -e "s|^appVersion: .*|appVersion: $tag|"
}
