# PROJECT ARGUMENT...: run Compose with the current release.
. ./project.sh
[ -e "$DIRECTORY/.weave/compose.json" ] || fail "$PROJECT is not deployed here; run: weave compose up"
cd "$DIRECTORY"
file=$DIRECTORY/.weave/compose.json
unpinned=$(dirname "$(realpath "$file")")/unpinned.yaml
[ "$1" != pull ] || [ ! -e "$unpinned" ] || file=$unpinned
compose "$file" "$@"
