# shellcheck shell=bash disable=SC2034
# What the build scripts share. They source this file in the root of the checkout.
#
# ARCH names the Debian architecture to build for: amd64 or arm64. The default is that of this machine.
# WHEEL_DIRECTORY has the wheels that the Debian package and the image bundle. By default, each script builds its wheel.
set -euo pipefail

DEFAULT_REPOSITORY=weave.local/weave
PYTHONS=(3.11 3.12 3.13 3.14)
MAX_GLIBC_MINOR=36  # Debian 12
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

# extract_wheel WHEEL DIRECTORY: extract weave's wheel, unless Debian 12 cannot load its C libraries.
extract_wheel() {
    [[ $1 =~ manylinux_2_([0-9]+)_ && ${BASH_REMATCH[1]} -le $MAX_GLIBC_MINOR ]] ||
        fail "${1##*/} needs a newer glibc than 2.$MAX_GLIBC_MINOR; build on Debian 12"
    .venv/bin/python -m zipfile --extract "$1" "$2"
}

# write_venv DIRECTORY PREFIX ARCH PYTHON...
# Write a virtual environment of the system's Python, for installation at PREFIX, with weave and its pinned dependencies.
# Extension modules have the Python version in their names, so all versions share one directory.
write_venv() {
    local home=$1 prefix=$2 arch=$3 site=$1/lib/python3/site-packages staging python glibc tags=()
    shift 3
    staging=$(mktemp -d)
    mkdir -p "$site" "$home/bin"
    for glibc in 2014 _2_17 _2_26 _2_28 _2_34; do tags+=(--platform "manylinux${glibc}_$(machine_of "$arch")"); done
    for python; do
        pip install --target "$staging/$python" --python-version "$python" "${tags[@]}" --only-binary :all: --no-deps \
            --no-compile --root-user-action ignore --require-hashes -r requirements/runtime.txt
        rm -rf "${staging:?}/$python/bin"
        cp -a "$staging/$python/." "$site"
        ln -s python3 "$home/lib/python$python"
    done
    [ -n "${WHEEL_DIRECTORY:-}" ] || ARCH=$arch deploy/wheel.sh "$staging" >/dev/null
    extract_wheel "${WHEEL_DIRECTORY:-$staging}"/weave_network-*_"$(machine_of "$arch")".whl "$site"
    mv "$site"/weave_network-*.data/data/share "$home/share"
    rm -r "$site"/weave_network-*.data "$staging"
    chmod 755 "$site/weave/cni/weave-net"
    grep -rlZz '^#!' "$home/share/weave" | xargs -0 chmod 755  # zipfile does not restore modes

    ln -s /usr/bin/python3 "$home/bin/python3"
    ln -s python3 "$home/bin/python"
    printf 'home = /usr/bin\ninclude-system-site-packages = false\n' > "$home/pyvenv.cfg"
    local program module function
    while IFS=' =:' read -r program module function; do
        printf '#!%s/bin/python3\nimport sys\n\nfrom %s import %s\n\nsys.exit(%s())\n' \
            "$prefix" "$module" "$function" "$function" > "$home/bin/$program"
        chmod 755 "$home/bin/$program"
    done < <(grep ' = ' "$site"/weave_network-*.dist-info/entry_points.txt)
}

# set_image REPOSITORY TAG DIRECTORY...: make the manifests, the chart and the examples in the directories use an image.
set_image() {
    local repository=$1 tag=$2
    shift 2
    grep -rlE "$DEFAULT_REPOSITORY|^appVersion: " "$@" | xargs sed -i -E \
        -e "s|$DEFAULT_REPOSITORY:[0-9][0-9A-Za-z.-]*[0-9A-Za-z]|$repository:$tag|" \
        -e "s|repository: $DEFAULT_REPOSITORY\$|repository: $repository|" -e "s|^appVersion: .*|appVersion: $tag|"
}
