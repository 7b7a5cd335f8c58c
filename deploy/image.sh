#!/usr/bin/env bash
# Build the node image with buildah, from packages only; no image registry is needed.
#
#   deploy/image.sh [ARCHIVE]      also save the image to a file, for `ctr images import`, `podman load` or `docker load`
#
# The image gets two tags: IMAGE (default weave.local/weave:VERSION), and VERSION-ID, which is unique to this build.
# dist/deploy gets a copy of the manifests and the Helm chart with the unique tag, so that no node runs a stale image.
#
# ARCHES="amd64 arm64" builds one multi-architecture image with the tag IMAGE, and saves it as an OCI archive. Docker cannot
# load that format, so each architecture is also saved as NAME-ARCH.docker.tar.gz beside NAME.oci.tar.
# BASE names a base image, on which deploy/Containerfile is built instead.
# Needs root; installs buildah, mmdebstrap and a C compiler if they are missing.
cd "$(dirname "$0")/.." && source deploy/common.sh

archive=${1:-}
IMAGE=${IMAGE:-$DEFAULT_REPOSITORY:${version/+/-}}
STORE=build/containers  # separate from the host's images

buildah() { command buildah --root "$PWD/$STORE/root" --runroot "$PWD/$STORE/run" --storage-driver vfs "$@"; }

# build ARCH COMMIT-ARGUMENT...
build() {
    local arch=$1 container
    shift
    echo "image: building $IMAGE for $arch"
    ARCH=$arch deploy/rootfs.sh "build/rootfs/$arch"
    container=$(buildah from --arch "$arch" scratch)
    buildah add --quiet "$container" "build/rootfs/$arch" / >/dev/null
    buildah config --arch "$arch" --os linux --cmd '["weave", "router"]' \
        --env PATH=/opt/weave/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
        --label org.opencontainers.image.title=weave --label "org.opencontainers.image.version=$version" \
        --label org.opencontainers.image.licenses=Apache-2.0 "$container"
    buildah commit --quiet --rm "$container" "$@" >/dev/null
}

build_multi_arch() {
    local arch list docker_archive
    [ -n "$archive" ] || fail "ARCHES needs the name of an archive"
    list=$(buildah manifest create "list-$$")
    for arch in $ARCHES; do
        build "$arch" "localhost/weave:$arch"
        buildah manifest add "$list" "containers-storage:localhost/weave:$arch" >/dev/null
        docker_archive=${archive%.oci.tar}-$arch.docker.tar
        rm -f "$docker_archive"
        buildah push --quiet "localhost/weave:$arch" "docker-archive:$docker_archive:$IMAGE"
        gzip --force --no-name "$docker_archive"
    done
    buildah manifest push --quiet --all --rm "$list" "oci-archive:$archive:$IMAGE" >/dev/null
    echo "image: $IMAGE for $ARCHES in $archive"
}

# save TAG: buildah writes only one tag to an archive, so add TAG to the archive's manifest. The archive is packed again,
# because `tar --delete` of GNU tar 1.34 corrupts some archives.
save() {
    rm -rf build/archive && mkdir -p build/archive/files
    buildah push --quiet "$IMAGE" "docker-archive:build/archive/image.tar:$IMAGE"
    tar -xf build/archive/image.tar -C build/archive/files
    sed -i "s|\"RepoTags\":\[|&\"$1\",|" build/archive/files/manifest.json
    (cd build/archive/files && tar -cf - -- *) > "$archive"
    rm -rf build/archive
}

[ "$(id -u)" = 0 ] || fail "only root can build the image: try sudo"
install_buildah
mkdir -p "$STORE"
if [ -n "${ARCHES:-}" ]; then
    build_multi_arch
    exit
elif [ -n "${BASE:-}" ]; then
    buildah bud --quiet --isolation chroot --network host --build-arg "BASE=$BASE" \
        -f deploy/Containerfile -t "$IMAGE" . >/dev/null
else
    build "$(native_arch)" "$IMAGE"
fi

id=$(buildah inspect --type image --format '{{.FromImageID}}' "$IMAGE")
tag=${version/+/-}-${id:0:12}
repository=$(sed 's/:[^:/]*$//' <<< "$IMAGE")
buildah tag "$IMAGE" "$repository:$tag"
mkdir -p dist/deploy
rm -rf dist/deploy/helm  # Helm would render a template that is left from an older build
cp -rL deploy/{helm,kubernetes,monitoring,overlays,uninstall.yaml} dist/deploy
set_image "$repository" "$tag" dist/deploy
[ -z "$archive" ] || save "$repository:$tag"
echo "image: $repository:$tag and $IMAGE in ${archive:-$STORE}; manifests and chart in dist/deploy"
