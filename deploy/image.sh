#!/usr/bin/env bash
# Build the node image with buildah, from Debian and Python packages only; no image registry is needed.
#
#   deploy/image.sh [ARCHIVE]      also save the image to a file, for `ctr images import`, `podman load` or `docker load`
#
# The image gets two tags: IMAGE (default weave.local/weave:VERSION), and VERSION-ID, which is unique to this build.
# dist/deploy gets a copy of the manifests and the Helm chart with the unique tag, so that no node runs a stale image.
#
# BASE is a local base image (default: a new image, built by mmdebstrap).
# Needs root; installs buildah, mmdebstrap and a C compiler if they are missing.
set -euo pipefail
cd "$(dirname "$0")/.."

archive=${1:-}
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' pyproject.toml)
IMAGE=${IMAGE:-weave.local/weave:$version}
# Not Debian 13: sets created by nft 1.1.2 or newer crash the older nft of a node or of kube-proxy (kubernetes#136786).
SUITE=${SUITE:-bookworm}
MADE_HERE=localhost/weave-base:$SUITE-http
PACKAGES=python3,python3-venv,nftables,iptables,iproute2,kmod,haproxy
PYTHONS=(3.11 3.12 3.13 3.14)  # the base image may have any of these

fail() { echo "image: $*" >&2; exit 1; }
[ "$(id -u)" = 0 ] || fail "only root can build it: try sudo"
scripts/need.sh buildah:buildah mmdebstrap:mmdebstrap cc:gcc /usr/include/stdio.h:libc6-dev \
    musl-gcc:musl-tools || exit 1

# Use separate image storage, so that the build does not touch the host's images.
store=build/containers
mkdir -p "$store"
buildah() { command buildah --root "$PWD/$store/root" --runroot "$PWD/$store/run" --storage-driver vfs "$@"; }

if [ -z "${BASE:-}" ]; then
    BASE=$MADE_HERE
    if [ "$SUITE" = bookworm ]; then PYTHONS=(3.11); fi
    if ! buildah inspect --type image "$BASE" >/dev/null 2>&1; then
        echo "image: making a base of Debian $SUITE"
        mmdebstrap --quiet --variant=minbase --include="$PACKAGES" \
            --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
            --dpkgopt='path-exclude=/usr/share/locale/*' "$SUITE" build/base.tar
        container=$(buildah from scratch)
        buildah add -q "$container" build/base.tar / >/dev/null
        buildah commit -q --rm "$container" "$BASE" >/dev/null
        rm build/base.tar
    fi
fi

echo "image: collecting the Python packages"
python=.venv/bin/python
[ -x "$python" ] || { python3 -m venv build/venv; python=build/venv/bin/python; }
rm -rf build/wheels && mkdir -p build/wheels
for python_version in "${PYTHONS[@]}"; do
    $python -m pip download --quiet --disable-pip-version-check --only-binary :all: --require-hashes \
        --python-version "$python_version" -r requirements/runtime.txt -d build/wheels
done
$python -m pip wheel --quiet --disable-pip-version-check --no-deps -w build/wheels .

scripts/cni-program.sh build/cni/weave-net || fail "the CNI program cannot be built"

echo "image: building $IMAGE"
buildah bud --quiet --isolation chroot --network host --ignorefile deploy/Containerfile.ignore \
    --build-arg "BASE=$BASE" -f deploy/Containerfile -t "$IMAGE" . >/dev/null
id=$(buildah inspect --type image --format '{{.FromImageID}}' "$IMAGE")
tag=$version-${id:0:12}
repository=$(sed 's/:[^:/]*$//' <<< "$IMAGE")
buildah tag "$IMAGE" "$repository:$tag"

mkdir -p dist/deploy
rm -rf dist/deploy/helm  # Helm would render a template that is left from an older build
cp -rL deploy/{helm,kubernetes,monitoring,overlays,uninstall.yaml} dist/deploy
find dist/deploy -name '*.yaml' -exec sed -i -e "s|image: weave.local/weave:.*|image: $repository:$tag|" \
    -e "s|repository: weave.local/weave$|repository: $repository|" -e "s|^appVersion: .*|appVersion: $tag|" {} +

if [ -n "$archive" ]; then
    rm -rf build/archive && mkdir -p build/archive/files
    buildah push -q "$IMAGE" "docker-archive:build/archive/image.tar:$IMAGE"
    # buildah writes only one tag to an archive, so add the unique tag to the archive's manifest. The archive is
    # packed again, because `tar --delete` of GNU tar 1.34 corrupts some archives.
    tar -xf build/archive/image.tar -C build/archive/files
    sed -i "s|\"RepoTags\":\[|&\"$repository:$tag\",|" build/archive/files/manifest.json
    (cd build/archive/files && tar -cf - -- *) > "$archive"
    rm -rf build/archive
fi
echo "image: $repository:$tag and $IMAGE in ${archive:-$store}; manifests and chart in dist/deploy"
