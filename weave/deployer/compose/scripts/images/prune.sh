# [ID REFERENCE IS_BROUGHT]...: remove some references of the ledger, with the images that weave has brought.
# An entry stays for the next deployment if a container uses its image, or if Docker refuses.
. ./ledger.sh

# Removing an image's last tag deletes the image, so the tag first moves to another image.
detach() {
    other=$(docker image ls --format '{{.Repository}}:{{.Tag}}' | grep -vF -e '<none>' -e "$1" | head -n 1)
    [ -n "$other" ] && docker tag "$other" "$1" && docker rmi "$1"
}
is_untagged() { [ "$(docker image inspect -f '{{len .RepoTags}}' "$1" 2>/dev/null)" = 0 ]; }
prune() {
    [ -z "$3" ] || [ -z "$(docker ps -aq --filter "ancestor=$1" 2>/dev/null)" ] || return 1
    if [ "$(id_of "$2" 2>/dev/null)" = "$1" ]; then
        if [ -n "$3" ]; then docker rmi -- "$2"; else detach "$2"; fi || return 1
    fi
    [ -z "$3" ] || ! is_untagged "$1" || docker rmi "$1"
}
while [ $# -gt 0 ]; do
    if prune "$@" >/dev/null; then
        { grep -vF "$1 $2 " ledger || :; } > ledger.new; sync ledger.new; mv ledger.new ledger
    fi
    shift 3
done
