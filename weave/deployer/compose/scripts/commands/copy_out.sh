# PROJECT SERVICE:PATH OPTION...: print a tar archive, in which a path of a service's container has the name `copy`.
. ./current.sh
source=$1; shift
staging=$(mktemp -d -p "$DIRECTORY/.weave"); trap 'rm -rf "$staging"' EXIT
compose "$CURRENT" cp "$@" -- "$source" "$staging/copy" </dev/null >&2
tar -cf - -C "$staging" copy
