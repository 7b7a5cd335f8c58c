#!/usr/bin/env bash
# Render the plain manifests from the Helm chart. `make manifests` runs this script, and `make test-chart` checks that the
# committed manifests are current.
#
#   deploy/render.sh [DIRECTORY]      write the manifests below DIRECTORY (default: deploy)
set -euo pipefail
deploy=$(realpath "$(dirname "$0")")
output=${1:-$deploy}
HELM=${HELM:-$deploy/../build/helm/bin/helm}

# render FILE HEADER HELM-OPTION...
render() {
    local file=$output/$1 header=$2 documents
    shift 2
    documents=$("$HELM" template weave "$deploy/helm/weave" --namespace kube-system \
        --values "$deploy/helm/manifest-values.yaml" "$@")
    mkdir -p "$(dirname "$file")"
    {
        [ -z "$header" ] || printf '%s\n#\n' "$header"
        echo "# Generated from deploy/helm/weave by \`make manifests\`."
        sed -e '/^# Source: /d' -e '/^$/d' -e '/^  annotations:$/d' -e '/^    helm\.sh\//d' <<< "$documents"
    } > "$file"
}

render kubernetes/weave.yaml "\
# Weave on a Kubernetes cluster: one pod on each node, with the router, the agent that syncs the router with the cluster,
# and the policy controller. Kubernetes 1.20 or newer. Options: the ConfigMap weave-net-options; see docs/kubernetes.md.
#
#   kubectl apply -f weave.yaml"
render kubernetes/http-proxy.yaml "# Optional; apply this file in addition to weave.yaml." \
    --show-only templates/http-proxy.yaml --set httpRules.proxyDaemonSet=true
render overlays/encrypted/sleeve.yaml "" --show-only templates/sleeve.yaml --set encryption.existingSecret=weave-password
render monitoring/podmonitor.yaml "" --show-only templates/podmonitor.yaml --set monitoring.podMonitor.enabled=true
render uninstall.yaml "\
# Removes weave from every node, which disconnects all running pods. Nothing is removed while the DaemonSet weave-net
# exists. See \"Remove\" in docs/kubernetes.md." \
    --show-only templates/uninstall.yaml --set hooks.enabled=true,uninstall.purge=true,uninstall.render=true
