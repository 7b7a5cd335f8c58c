# PATH [NAME]: print a hash of a path, or of its staged copy NAME, which is also synced.
# An archive's hash would not do: it depends on tar's version, and on the file system's holes and order of xattrs.
. ./files.sh
# The cksum of GNU and that of uutils escape names differently, so no name may reach the hash from there.
sum_files() {
    with_newline=$(printf '*\n*')
    find . -type f ! -path "$with_newline" -print0 | sort -z | xargs -0r cksum | cut -d ' ' -f 1,2 | tr -cd '0-9 \n'
    # shellcheck disable=SC2016  # the inner shell expands it
    find . -type f -path "$with_newline" -print0 | sort -z | xargs -0r sh -c 'for file; do cksum < "$file"; done' sh
}
list() {
    find "$1" ! -type s -printf '%P %y %m %U %G %Ts %l\0' | sort -z
    if [ -d "$1" ]; then cd "$1"; sum_files; else cksum < "$1"; fi
}
digest() { list "$1" | sha256sum; }
if [ $# = 1 ]; then strictly digest "$1"
else sync -f "$(staging "$1")" & strictly digest "$(staging "$1")/$2"; wait $!; fi
