# PROJECT OWNER: begin a step in `.weave/`, unless another deployment has taken over the lock.
. ./project.sh
exec 9<.
if ! flock -w "$LEASE_S" 9 || [ "$(cat lock)" != "$1" ]; then fail "$(cat lock) has taken over the lock"; fi
shift; trap 'touch -c "$DIRECTORY/.weave/lease"' EXIT

# remove SERVICE...: the input is a Compose file with the services' hooks.
remove() {
    [ $# -gt 0 ] || return 0
    hooks=$(cat)
    printf %s "$hooks" | compose - stop -- "$@"
    printf %s "$hooks" | compose - rm --force -- "$@"
}

record_containers() { (umask 077; containers > started.new; sync started.new; mv started.new started.json); }
