#!/usr/bin/env bash
# Change weave's version: deploy/set-version.sh VERSION [IMAGE-REPOSITORY]
# The source of the version is weave/__init__.py. This script also rewrites the files that cannot import it.
cd "$(dirname "$0")/.." && source deploy/common.sh

new=${1:-}
[[ $new =~ ^([0-9]+\.[0-9]+\.[0-9]+)\.?((a|b|rc|dev)[0-9]+)?(\+[0-9a-z]+)?$ ]] ||
    fail "'$new' is not a version such as 1.2.3, 1.2.3rc1 or 1.2.3.dev0"
semver=${BASH_REMATCH[1]}${BASH_REMATCH[2]:+-}${BASH_REMATCH[2]}${BASH_REMATCH[4]}

sed -i "s/\"$version\"/\"$new\"/" weave/__init__.py weave/cni/weave-net
sed -i "s/^version: .*/version: $semver/" deploy/helm/weave/Chart.yaml
set_image "${2:-$DEFAULT_REPOSITORY}" "${new/+/-}" deploy/{helm,kubernetes,overlays,uninstall.yaml} examples docs/reference/installation.md
