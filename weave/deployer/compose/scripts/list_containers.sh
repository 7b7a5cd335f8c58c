# PROJECT OWNER ASKS_ROUTER: print the containers and the record, and renew the lease of the lock's owner.
. ./project.sh
if [ -n "$2" ]; then section readiness; readiness; fi
section containers; containers
section now; date +%s.%N
section data.json; cat "$DIRECTORY/.weave/data.json" 2>/dev/null || :
[ -z "$1" ] || [ "$(cat "$DIRECTORY/.weave/lock")" != "$1" ] || touch -c "$DIRECTORY/.weave/lease"
