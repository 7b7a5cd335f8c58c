# PROJECT RUNS_CHECK KIND:SOURCE...: print all that a plan needs, in sections.
# shellcheck disable=SC2046,SC2086  # IDs have no spaces
. ./project.sh
. ./probe.sh

find_directory() {
    used=$(list --format '{{.Label "com.docker.compose.project.working_dir"}}')
    [ -z "$used" ] || [ -e "$LINK" ] || [ -L "$LINK" ] || DIRECTORY=$(printf '%s\n' "$used" | head -n 1)
    [ -z "$used" ] || printf '%s\n' "$used" | while IFS= read -r other; do
        [ -d "$other" ] || fail "the containers were started in $other, which does not exist on this host"
        # shellcheck disable=SC3013  # dash and BusyBox have -ef
        [ "$other" -ef "$DIRECTORY" ] || fail "the project has two directories, $other and $DIRECTORY"
    done
    [ -d "$DIRECTORY" ] || [ ! -L "$LINK" ] || fail "$LINK points to $DIRECTORY, which does not exist"
}

read_files() {
    if has_lease || ! flock -ns . true; then section lock; cat lock || :; fi
    section fingerprint; fingerprint
    for file in data.json ledger started.json releases/*/*.json; do
        [ ! -e "$file" ] || { section "$file"; cat "$file"; }
    done
    [ -L compose.json ] || [ ! -e compose.json ] || { section releases/0/compose.json; cat compose.json; }
    [ -d files ] || return 0
    section digests; ls files
    section owners; find files -exec stat -c '%u %g %a %n' {} + || :
    section checksums; find files -type f -exec sha256sum {} + || :
}

read_state() {
    docker compose version >&2; find_directory
    section directory; printf %s "$DIRECTORY"
    section home; printf %s ~
    section fingerprint; printf '' | sha256sum
    [ ! -d "$DIRECTORY/.weave" ] || { cd "$DIRECTORY/.weave"; read_files; }
    section containers; containers
    section now; date +%s.%N
    section networks; docker network inspect $(docker network ls -q)
    section api; docker version -f '{{.Server.APIVersion}}'
    section volumes; docker volume ls -q
    section 'own volumes'
    docker volume ls -q --filter "label=com.docker.compose.project=$PROJECT" | xargs -r docker volume inspect
    section mode; stat -Lc %a "$ROOT" 2>/dev/null || :
    section platform; docker version -f '{{.Server.Os}}/{{.Server.Arch}}'
    section images; {
        [ ! -e "$DIRECTORY/.weave/ledger" ] || cut -d ' ' -f 1 "$DIRECTORY/.weave/ledger"
        [ -z "$ids" ] || docker container inspect -f '{{.Image}}' $ids
    } | sort -u | xargs -r docker image inspect 2>/dev/null || :
    probe "$@"
}

runs_check=$1; shift
output=$(mktemp -d); trap 'rm -r "$output"' EXIT
weave report > "$output/report" & reporter=$!
if [ -n "$runs_check" ] && [ -e "$DIRECTORY/.weave/compose.json" ]; then weave check --json > "$output/check" & fi
read_state "$@"; wait $reporter
cd "$output"
if grep -q '"PendingIPs"' report; then section readiness; readiness; fi  # an older router has no verdict
wait
for file in *; do section "$file"; cat "$file"; done
