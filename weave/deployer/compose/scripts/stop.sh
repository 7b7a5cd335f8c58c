# HELD_IDS SERVICE...: drain some containers, let their new connections wait, and stop some services.
echo "$1" | xargs -r -n 1 -P 0 weave replace --order move --old; shift
compose - stop -- "$@"
