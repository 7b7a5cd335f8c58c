# NUMBER UPDATED RECREATED REMOVED JOBS HAS_NEW_NETWORK KEPT [PATH DIGEST SHA256]...: let Compose start some services.
# shellcheck disable=SC2086  # a service's name has no space and no wildcard
file=$DIRECTORY/.weave/releases/$1/compose.json
updated=$2; recreated=$3; removed=$4; jobs=$5; has_new_network=$6; kept=$7; shift 7
remove $removed

# A file is written in place, so it keeps its owner, mode and mounts.
while [ $# -gt 0 ]; do
    if [ -e "$1" ]; then
        [ "$(sha256sum < "$1" | cut -c-64)" = "$3" ] || fail "$1 has changed during the deployment"
        cat "files/$2" > "$1"
    else mkdir -p "${1%/*}"; cp -p "files/$2" "$1"; fi
    shift 3
done

up() { compose "$file" up --detach --no-deps "$@" </dev/null; }
# The router recreates a new network, and Compose can fail with "network not found" during that moment.
start() { up "$@" || { [ -n "$has_new_network" ] && up "$@"; }; }
status=0
[ -z "$updated" ] || start -- $updated || status=$?
[ -z "$kept" ] || [ $status != 0 ] || start --no-recreate -- $kept || status=$?
[ -z "$recreated" ] || [ $status != 0 ] || start --force-recreate -- $recreated || status=$?
record_containers
[ $status = 0 ] || exit $status
for job in $jobs; do
    for id in $(list -q --filter "label=com.docker.compose.service=$job"); do docker wait "$id" >/dev/null; done
done
