# NUMBER KEPT RECREATED REMOVED JOBS HAS_NEW_NETWORK [PATH DIGEST SHA256]...: let Compose start some services.
# shellcheck disable=SC2086  # a service's name has no space and no wildcard
file=$DIRECTORY/.weave/releases/$1/compose.json
kept=$2; recreated=$3; removed=$4; jobs=$5; has_new_network=$6; shift 6
remove $removed

# A file is written in place, so it keeps its owner, mode and mounts. Another service's step may have written it.
while [ $# -gt 0 ]; do
    if [ -L "files/$2" ] || [ ! -e "$1" ]; then mkdir -p "${1%/*}"; cp -pPT --remove-destination "files/$2" "$1"
    elif [ "$(sha256sum < "$1" | cut -c-64)" = "$3" ]; then cat "files/$2" > "$1"
    else [ "$(sha256sum < "$1")" = "$(sha256sum < "files/$2")" ] || fail "$1 has changed during the deployment"; fi
    [ ! -e "$1" ] || sync "$1"
    sync "${1%/*}"; shift 3
done

up() { compose "$file" up --detach --no-deps "$@" </dev/null; }
# The router recreates a new network, and Compose can fail with "network not found" during that moment.
start() { up "$@" || { [ -n "$has_new_network" ] && up "$@"; }; }
status=0
[ -z "$kept" ] || start --no-recreate -- $kept || status=$?
[ -z "$recreated" ] || [ $status != 0 ] || start --force-recreate -- $recreated || status=$?
record_containers
[ $status = 0 ] || exit $status
for job in $jobs; do
    for id in $(list -q --filter "label=com.docker.compose.service=$job"); do docker wait "$id" >/dev/null; done
done
