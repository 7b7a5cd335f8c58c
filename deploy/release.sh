#!/usr/bin/env bash
# Build all files of a release from the current commit into dist/; see docs/dev/releasing.md. `make release` runs this script.
#
# REGISTRY names the image repository that the chart and the manifests use. RELEASE_URL is the directory from which
# install.sh downloads. PARTS limits the build, for example to "wheels chart". ARCHES limits the architectures; only
# a foreign architecture needs a cross compiler.
cd "$(dirname "$0")/.." && source deploy/common.sh

ARCHES=${ARCHES:-amd64 arm64}
PARTS=${PARTS:-sdist wheels debs image chart manifests installer notes}
REGISTRY=${REGISTRY:-$DEFAULT_REPOSITORY}
RELEASE_URL=${RELEASE_URL:-}
out=$PWD/dist

# Build in a copy of the commit, so that no untracked file gets into a release.
enter_source() {
    [ -z "$(git status --porcelain --untracked-files=no)" ] || fail "commit your changes first; a release is built from HEAD"
    if ! git tag --points-at HEAD | grep -qxF "v$version"; then version+=+g$(git rev-parse --short=12 HEAD); fi
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) && export SOURCE_DATE_EPOCH
    source=$(mktemp -d -p /var/tmp weave-release.XXXXXX)  # not below build/, where Hatchling would disregard .gitignore
    trap 'rm -rf "$source"' EXIT
    rm -rf "$out"
    mkdir -p "$source/build" build/rootfs "$out"
    git -c tar.umask=022 archive HEAD | tar -x -C "$source"
    ln -s "$PWD/build/rootfs" "$source/build/rootfs"  # the extracted Debian packages are used again
    cd "$source"
    deploy/set-version.sh "$version" "$REGISTRY"
    scripts/setup.sh build
}

# pack ARCHIVE DIRECTORY [OPTION] PATH...: write a tar file whose bytes depend only on the commit.
pack() {
    tar --create --sort=name --clamp-mtime --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
        --directory="$2" "${@:3}" | gzip -n > "$out/$1"
}

build_sdist() { .venv/bin/python -m hatchling build --target sdist --directory "$out" >/dev/null; }
build_debs() { for arch in $ARCHES; do ARCH=$arch deploy/deb.sh "$out" >/dev/null; done; }
build_chart() { pack "weave-$(sed -n 's/^version: //p' deploy/helm/weave/Chart.yaml).tgz" deploy/helm --dereference weave; }

build_wheels() {
    for arch in $ARCHES; do ARCH=$arch deploy/wheel.sh "$out" >/dev/null; done
    cp requirements/runtime.txt "$out/requirements.txt"
    export WHEEL_DIRECTORY=$out
}

build_image() {
    local roots=()
    ARCHES=$ARCHES IMAGE=$REGISTRY:${version/+/-} deploy/image.sh "$out/weave-image-$version.oci.tar"
    for arch in $ARCHES; do roots+=("build/rootfs/$arch"); done
    .venv/bin/python deploy/sbom.py "$version" "${roots[@]}" > "$out/weave-$version.cdx.json"
}

build_manifests() {
    cp deploy/kubernetes/weave.yaml "$out"
    pack "weave-manifests-$version.tar.gz" . --dereference deploy/{kubernetes,monitoring,overlays,uninstall.yaml}
}

# install.sh takes an archive on hosts that cannot install the Debian package.
build_installer() {
    sed "s|^RELEASE_URL=\$|RELEASE_URL='$RELEASE_URL'|" deploy/install.sh > "$out/install.sh"
    chmod 755 "$out/install.sh"
    for arch in $ARCHES; do
        ARCH=$arch deploy/bundle.sh "build/archive/$arch" /opt/weave
        pack "weave_${version}_$(machine_of "$arch").tar.gz" "build/archive/$arch" bin lib share ssl
    done
}

build_notes() { awk '/^## / { sections++ } sections == 1' CHANGELOG.md > "$out/RELEASE-NOTES.md"; }

[[ $REGISTRY =~ ^[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9._-]+)+$ ]] ||
    fail "REGISTRY=$REGISTRY is not an image repository without a tag, such as registry.example.com/weave"
[[ $RELEASE_URL =~ ^(https://[A-Za-z0-9._~:/+%-]+)?$ ]] || fail "RELEASE_URL=$RELEASE_URL is not an https URL of a directory"
for arch in $ARCHES; do machine_of "$arch" >/dev/null; done
for part in $PARTS; do declare -F "build_$part" >/dev/null || fail "PARTS has the unknown part $part"; done
[[ $PARTS != *image* || $(id -u) = 0 ]] || fail "only root can build the image: try sudo"
umask 022
enter_source
for part in $PARTS; do
    echo "release: $part"
    "build_$part"
done
cd "$out"
checksums=$(sha256sum -- *)
echo "$checksums" > SHA256SUMS
du --apparent-size --human-readable -- *
