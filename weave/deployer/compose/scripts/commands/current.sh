# PROJECT: enter a deployed project, and name the Compose file of its current release.
. ../project.sh
CURRENT=$DIRECTORY/.weave/compose.json
[ -e "$CURRENT" ] || fail "$PROJECT is not deployed here; run: weave compose up"
cd "$DIRECTORY"
