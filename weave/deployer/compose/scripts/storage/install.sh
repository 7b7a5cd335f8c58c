# PATH NAME ASIDE: rename a staged copy to its path. If that has files, they go to a path or a new volume.
. ./files.sh
path=$1; copy=$(staging "$1")/$2; aside=$3
if is_filled "$path"; then
    case $aside in
    "") fail "$path is no longer empty" ;;
    /*) ;;
    *) docker volume create -- "$aside"; aside=$(docker volume inspect -f '{{.Mountpoint}}' -- "$aside") ;;
    esac
    mv -T -- "$path" "$aside"
elif [ -e "$path" ]; then rmdir -- "$path"; fi
mv -T -- "$copy" "$path"; rmdir -- "$(staging "$path")"; sync -f "$path"
