# [PATH LIMIT]...: print a section with some of the files of each path.
while [ $# -gt 0 ]; do
    printf '\0%s\n' $#
    if [ -d "$1" ]; then (cd "$1"; find . -name .weave -prune -o ! -type d -print | head -n "$2")
    elif [ -e "$1" ]; then echo .; fi
    shift 2
done
