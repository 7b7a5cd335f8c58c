# NUMBER SERVICE SCALE METHOD MONITOR ROUTER_OPTIONS SURPLUS_IDS OUTDATED_IDS: let the router replace some containers.
# Versions of Compose disagree on which container they scale down, so the script removes containers by ID.
# shellcheck disable=SC2086  # IDs and options have no spaces
file=$DIRECTORY/.weave/releases/$1/compose.json; service=$2; scale=$3; method=$4; monitor=$5; options=$6
surplus=$7; outdated=$8
ids() { list -q --no-trunc --filter "label=com.docker.compose.service=$service" "$@"; }
count() { ids | wc -l; }
up() { compose "$file" up --no-deps "$@" -- "$service" </dev/null; }
start() { up --detach --no-recreate --scale "$service=$(count)"; }
matches() { matched=$(ids "$@") || exit; [ -n "$matched" ]; }
exists() { matches --filter "id=$1"; }
discard() { docker stop "$1" >/dev/null; docker rm "$1" >/dev/null; }
# The router recreates a new network, and Compose can fail with "network not found" during that moment.
create() { up --no-start "$@" || up --no-start "$@"; }
add() {
    before=$(ids); create --no-recreate --scale "$service=$(($(count) + 1))"
    new=$(ids | grep -vxF "${before:-none}") || fail "Compose has created no container"
}
show_logs() { for id; do docker logs --tail "$LOG_LINES" "$id" 2>&1 | sed "s/^/$service | /"; done; }
fail_with_error() { error=${error#weave: }; fail "${error:-the new container does not start}"; }

replace() {
    add
    error=$(weave replace --order "$method" --old "$1" --new "$new" $options ${monitor:+--monitor "$monitor"} 2>&1) && return
    show_logs "$new"
    if matches --filter "id=$1" --filter status=running; then discard "$new"; fi
    fail_with_error
}

add_on_standby() {
    add
    weave replace --detach --new "$new" && start && error=$(weave replace --new "$new" 2>&1) && return
    show_logs "$new"; fail_with_error
}

for_each_held() { echo "$held" | xargs -n 1 -P 0 weave replace "$@" --old; }
# Between the creation and the start, the router gives each successor the name and the IPs of its replica.
recreate() {
    held=$(for old in $outdated; do if exists "$old"; then echo "$old"; fi; done)
    [ -n "$held" ] || return 0
    for_each_held --order recreate $options && create --force-recreate --scale "$service=$(count)" &&
        for_each_held --until holding && start && error=$(for_each_held --until ended 2>&1) && return
    for_each_held --release
    # shellcheck disable=SC2046
    show_logs $(ids); fail_with_error
}

trap 'record_containers; touch -c lease' EXIT
for old in $surplus; do
    if matches --filter "id=$old" --filter status=running; then weave replace --old "$old"; fi
    if exists "$old"; then discard "$old"; fi
done
case $method in
recreate) recreate ;;
*) for old in $outdated; do if exists "$old"; then replace "$old"; monitor=; fi; done ;;
esac
case $method in start-first | add) while [ "$(count)" -lt "$scale" ]; do add_on_standby; done ;; esac
if [ -z "$outdated" ] || [ "$(count)" != "$scale" ]; then up --detach --no-recreate; fi
