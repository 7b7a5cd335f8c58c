# NUMBER SERVICE SCALE METHOD MONITOR KEEPS_NAMES SURPLUS_IDS OUTDATED_IDS: replace one container after another.
# Versions of Compose disagree on which container they scale down, so the script removes containers by ID.
# A container's IP belongs to its name, which Compose derives from a counter.
file=$DIRECTORY/.weave/releases/$1/compose.json; service=$2; scale=$3; method=$4; monitor=$5; keeps_names=$6
surplus=$7; outdated=$8
ids() { list -q --no-trunc --filter "label=com.docker.compose.service=$service" "$@"; }
name_of() { docker container inspect --format '{{.Name}}' "$1" | cut -c2-; }
up() { compose "$file" up --no-deps --pull missing "$@" -- "$service" </dev/null; }
start() { up --detach --no-recreate --scale "$service=$(ids | wc -l)"; }
matches() { matched=$(ids "$@") || exit; [ -n "$matched" ]; }
exists() { matches --filter "id=$1"; }
is_running() { matches --filter "id=$1" --filter status=running; }
drain() { [ "$method" = stop-first ] || ! is_running "$1" || weave replace --old "$1"; }
discard() { docker stop "$1" >/dev/null; docker rm "$1" >/dev/null; }
create() {
    before=$(ids); up --no-start "$@" || up --no-start "$@"
    new=$(ids | grep -vxF "${before:-none}") || fail "Compose has created no container"
}
add() { create --no-recreate --scale "$service=$(($(ids | wc -l) + 1))"; }
switch() {
    weave replace --detach --new "$new" "$@" && start && error=$(weave replace --new "$new" "$@" 2>&1) && return
    docker logs --tail "$LOG_LINES" "$new" 2>&1 | sed "s/^/$service | /"
    if [ "$method" = start-first ] && is_running "$old"; then discard "$new"; fi
    error=${error#weave: }; fail "${error:-the new container does not start}"
}
start_first() { add; switch --old "$old" ${monitor:+--monitor "$monitor"}; monitor=; }
stop_first() {
    old_name=$(name_of "$old"); drain "$old"
    if [ "$(ids | wc -l)" = 1 ]; then create --force-recreate --scale "$service=1"; else discard "$old"; add; fi
    [ -z "$keeps_names" ] || [ "$(name_of "$new")" = "$old_name" ] || docker rename "$new" "$old_name"
    if [ "$method" = stop-first ]; then start; else switch --after "$old"; fi
}
trap 'record_containers; touch -c lease' EXIT
for old in $surplus; do
    if exists "$old"; then drain "$old"; discard "$old"; fi
done
for old in $outdated; do
    exists "$old" || continue
    if [ "$method" = start-first ]; then start_first; else stop_first; fi
done
while [ "$method" != stop-first ] && [ "$(ids | wc -l)" -lt "$scale" ]; do old=none; add; switch; done
if [ -z "$outdated" ] || [ "$(ids | wc -l)" != "$scale" ]; then up --detach --no-recreate; fi
