# PROJECT NAME SERVICE:PATH OPTION...: copy a path of the input, which is a tar archive, into a service's containers.
. ./current.sh
name=$1; destination=$2; shift 2
staging=$(mktemp -d -p "$DIRECTORY/.weave"); trap 'rm -rf "$staging"' EXIT
tar -xpf - --numeric-owner -C "$staging"
compose "$CURRENT" cp "$@" -- "$staging/$name" "$destination" </dev/null >&2
