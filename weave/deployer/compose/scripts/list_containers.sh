# PROJECT OWNER: print the containers and the record, and renew the lease of the lock's owner.
. ./project.sh
section containers; containers
section now; date +%s.%N
section data.json; cat "$DIRECTORY/.weave/data.json" 2>/dev/null || :
[ -z "$1" ] || [ "$(cat "$DIRECTORY/.weave/lock")" != "$1" ] || touch -c "$DIRECTORY/.weave/lease"
