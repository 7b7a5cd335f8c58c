#!/usr/bin/env bash
# Push the image and the Helm chart in dist/ to their OCI registry; see docs/dev/releasing.md. `make publish` runs this script.
#
# The image goes to the repository that the chart names. The chart goes to CHART_REGISTRY/weave; by default, CHART_REGISTRY
# is `charts` beside the image.
cd "$(dirname "$0")/.." && source deploy/common.sh

charts=(dist/weave-*.tgz) images=(dist/weave-image-*.oci.tar)
[[ -f ${charts[0]} && -f ${images[0]} ]] || fail "dist/ lacks the chart or the image; run: make release REGISTRY=..."

# chart_value FILE KEY
chart_value() { tar -xzOf "${charts[0]}" "weave/$1" | sed -n "s/^ *$2: //p" | sed -n 1p; }

repository=$(chart_value values.yaml repository)
chart_registry=${CHART_REGISTRY:-${repository%/*}/charts}
chart_registry=${chart_registry#oci://}
chart_registry=${chart_registry%/}
[ "$repository" != "$DEFAULT_REPOSITORY" ] || fail "this release names no registry; run: make release REGISTRY=..."
[ "$chart_registry/weave" != "$repository" ] ||
    fail "the chart would replace the image in $repository; set CHART_REGISTRY to another path"

scripts/programs.sh publish
scripts/helm.sh
image=$repository:$(chart_value Chart.yaml appVersion)
skopeo copy --quiet --all "oci-archive:${images[0]}" "docker://$image"
build/helm/bin/helm push "${charts[0]}" "oci://$chart_registry"
echo "publish: image $image; chart oci://$chart_registry/weave, version $(chart_value Chart.yaml version)"
