# The variables and functions of one project. Takes the project's name from the first argument.
PROJECT=$1; shift
LINK=$ROOT/$PROJECT
DIRECTORY=$(readlink "$LINK") || DIRECTORY=$LINK
case $DIRECTORY in /*) ;; *) DIRECTORY=$ROOT/$DIRECTORY ;; esac

fail() { echo "$*" >&2; exit 1; }
section() { printf '\0%s\n' "$1"; }
has_lease() { [ -e lease ] && [ $(($(date +%s) - $(stat -c %Y lease))) -lt "$LEASE_S" ]; }
fingerprint() { { cat data.json 2>/dev/null || :; } | sha256sum; }

list() {
    docker ps -a --filter "label=com.docker.compose.project=$PROJECT" --filter label=com.docker.compose.oneoff=False "$@"
}

# Another deployment can remove a container between `docker ps` and `docker container inspect`.
containers() {
    for _ in 1 2 3; do
        ids=$(list -q)
        [ -n "$ids" ] || { echo '[]'; return; }
        # shellcheck disable=SC2086
        if rows=$(docker container inspect $ids); then printf %s "$rows"; return; fi
    done
    return 1
}

readiness() {
    ids=$(list -q)
    # shellcheck disable=SC2046,SC2086
    [ -z "$ids" ] || weave replace $(printf -- '--check=%s ' $ids)
}

# compose FILE ARGUMENT...: an adopted project's `.env` must not select files or profiles.
compose() {
    file=$1; shift
    COMPOSE_IGNORE_ORPHANS=1 docker compose --project-name "$PROJECT" --project-directory "$DIRECTORY" \
        --env-file /dev/null --file "$file" "$@"
}
