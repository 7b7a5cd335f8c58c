# IS_HOST PATH_OR_VOLUME...: describe the machine and some sources. The operator's machine needs no Docker daemon.
# shellcheck disable=SC2086  # IDs have no spaces
. ./files.sh
field() { printf '%s\0' "$@"; }
size() { if [ -e "$1" ]; then du -sB1 -- "$1" | head -n 1 | cut -f1; else echo 0; fi; }
{ tar --version | grep GNU && find . --version && du --version; } >/dev/null ||
    { echo 'install GNU tar, findutils and coreutils' >&2; exit 1; }
if [ -n "$1" ]; then root=$(docker info -f '{{.DockerRootDir}}'); ids=$(docker ps -q)
else root=; ids=$(docker ps -q) || ids=; fi
shift; field "$(uname -m)" "$root" "$([ -z "$ids" ] || docker container inspect $ids)"
for path; do
    volume=${path%%/*}; driver=
    if [ -n "$volume" ]; then
        driver=$(docker volume inspect -f '{{.Driver}} {{len .Options}}' -- "$volume") || driver=
        path=$root/volumes/$volume/_data${path#"$volume"}
    fi
    path=$(realpath -m -- "$path"); parent=$path
    until [ -e "$parent" ]; do parent=$(dirname -- "$parent"); done
    if is_filled "$path"; then content=filled; elif [ -e "$path" ]; then content=empty; else content=missing; fi
    # The staging directory of an interrupted move counts as free space.
    free=$(($(stat -fc '%a * %S' -- "$parent") + $(size "$(staging "$path")")))
    field "$path" "$content" "$(size "$path")" "$(stat -c %m -- "$parent")" "$free" "$driver"
done
