# PATH [NAME]: print a hash of a path, or of its staged copy NAME, which is also synced.
# An archive's hash would not do: it depends on tar's version, and on the file system's holes and order of xattrs.
. ./files.sh
list() {
    find "$1" ! -type s -printf '%P %y %m %U %G %Ts %l\0' | sort -z
    if [ -d "$1" ]; then cd "$1"; find . -type f -print0 | sort -z | xargs -0r cksum; else cksum < "$1"; fi
}
digest() { list "$1" | sha256sum; }
if [ $# = 1 ]; then strictly digest "$1"
else sync -f "$(staging "$1")" & strictly digest "$(staging "$1")/$2"; wait $!; fi
