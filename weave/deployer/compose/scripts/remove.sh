# IS_LAST DRAINED_IDS SERVICE...: drain some containers, and remove some services.
is_last=$1; drained=$2; shift 2
echo "$drained" | xargs -r -n 1 -P 0 weave replace --old
remove "$@"
[ -z "$is_last" ] || docker network prune --force --filter "label=com.docker.compose.project=$PROJECT" >/dev/null
