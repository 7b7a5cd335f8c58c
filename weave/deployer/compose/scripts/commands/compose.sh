# PROJECT ARGUMENT...: run Compose with the current release.
. ./current.sh
unpinned=$(dirname "$(realpath "$CURRENT")")/unpinned.yaml
if [ "$1" = pull ] && [ -e "$unpinned" ]; then compose "$unpinned" "$@"; else compose "$CURRENT" "$@"; fi
