# PROJECT DIRECTORY OWNER FINGERPRINT: take the lock, and print `locked`, unless the record has changed.
. ./project.sh
umask 022; mkdir -p "$ROOT" "$1"
[ -e "$LINK" ] || ln -s "$1" "$LINK"
cd -P "$1"; parent=$PWD
umask 077; mkdir -p .weave; cd -P .weave
# shellcheck disable=SC3067  # dash and BusyBox have -O
if [ "$PWD" != "${parent%/}/.weave" ] || [ ! -O . ]; then fail "$1/.weave is a link, or is not root's"; fi
chmod 700 .; exec 9<.
if ! flock -w 1 9 || has_lease || [ "$(fingerprint)" != "$3" ]; then exit 0; fi
printf %s "$2" > lock; touch lease
[ -L compose.json ] || [ ! -e compose.json ] || { mkdir -p releases/0; cp compose.json releases/0; }
echo locked
