#!/usr/bin/env bash
# Run the router in a container of Docker, as the manual says: the wrapper script, a restart, and a power cut.
#
#   tests/install/docker-container.sh ARCHIVE [DOCKERD]      ARCHIVE is a release's Docker archive. Needs root.
set -euo pipefail
export RUNTIME=docker
archive=$(realpath "$1")
dockerd=${2:+$(realpath "$2")} dockerd=${dockerd:-dockerd}
. "$(dirname "$0")/container-host.sh"

addresses() { on docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' {shop,blog}{1,2}; }
has_previous_addresses() { [ "$(addresses)" = "$before" ]; }
resolves() { on docker exec shop1 /busybox nslookup -type=a shop2.weave.local | grep 'Address.* 10\.'; }

boot
step "Docker $(on docker version --format '{{.Server.Version}}') loads the image"
load_images
weave launch
on docker network create -d weave --ipam-driver=host-local --subnet=10.42.7.0/24 shop >/dev/null
on docker network create -d weaveworks/net-plugin:latest --ipam-driver=weave --subnet=10.42.8.0/24 blog >/dev/null
for name in {shop,blog}{1,2}; do on docker run -d --restart=unless-stopped --network="${name%?}" --name=$name box >/dev/null; done
on docker create --network=shop --ip=10.42.7.99 --name=scripted box >/dev/null
before=$(addresses)

step "the wrapper reads a file and standard input, and shows the log"
policy='{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db}, spec: {podSelector: {}}}'
echo "$policy" > "$disk/my policy.yaml"
weave policy apply "../my policy.yaml" --watch 1s
weave policy apply - --watch 1s <<< "${policy/db/web}"
[ "$(weave logs -n 3 | wc -l)" = 3 ]

step "the router's container restarts"
wait_for resolves
on docker restart weave >/dev/null
wait_for resolves

step "the power is cut"
cut_power
boot
step "Docker answers"
on docker start scripted  # as a boot script does, before the router is ready
if grep 'Unable to locate plugin' "$disk/log"; then exit 1; fi
wait_for has_previous_addresses
wait_for resolves

step "weave is removed"
weave uninstall >/dev/null
on test ! -e /etc/docker/plugins/weave.spec
step ok
