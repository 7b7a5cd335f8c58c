#!/usr/bin/env bash
# Publish the files of `make release` to a registry in a network namespace, and fetch both again: tests/install/publish.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
if [ $# = 0 ]; then
    scripts/programs.sh release
    scripts/helm.sh
    exec unshare --net --pid --fork --kill-child --mount-proc "$PWD/tests/install/publish.sh" isolated
fi
REGISTRY=127.0.0.1:5000
PATH=$PWD/build/programs/bin:$PWD/build/helm/bin:$PATH
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT

# A copy of the release whose chart names the test's registry
mkdir "$work/dist"
cp -r deploy "$work"
ln -s "$PWD"/{build,requirements,scripts,weave} "$work"
ln -s "$PWD"/dist/weave-image-*.oci.tar "$work/dist"
mkdir "$work/chart"
tar -xzf dist/weave-*.tgz -C "$work/chart"
cd "$work"
sed -i "s|repository: .*|repository: $REGISTRY/weave|" chart/weave/values.yaml
tar -czf dist/weave-test.tgz -C chart weave

ip link set lo up
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert 2>/dev/null
export SSL_CERT_FILE=$work/cert
cat > registry.yaml <<END
version: 0.1
storage: {filesystem: {rootdirectory: $work/registry}}
http: {addr: "$REGISTRY", tls: {certificate: $work/cert, key: $work/key}}
END
env --unset=REGISTRY docker-registry serve registry.yaml &> registry.log &
curl --silent --fail --cacert cert --retry 20 --retry-delay 1 --retry-connrefused "https://$REGISTRY/v2/" >/dev/null ||
    { cat registry.log; exit 1; }

if CHART_REGISTRY=oci://$REGISTRY/ deploy/publish.sh 2> refusal; then exit 1; fi
grep 'would replace the image' refusal
CHART_REGISTRY='' deploy/publish.sh
version=$(sed -n 's/^version: //p' chart/weave/Chart.yaml)
image=$(helm template "oci://$REGISTRY/charts/weave" --version "$version" --namespace kube-system | sed -n 's/^ *image: //p' | sort -u)
skopeo inspect --format '{{index .Labels "org.opencontainers.image.title"}}' "docker://$image" | grep -x weave
echo "publish: the registry serves the chart, and the image that the chart names"
