# probe KIND:SOURCE...: print a section for each image, or for what each volume, path, file or link contains.

describe() {
    if [ -L "$1" ] && [ "$2" = link ]; then printf 'link to %s' "$(readlink -- "$1")"
    elif [ -f "$1" ] && [ "$2" = file ]; then sha256sum < "$1" | cut -c-64
    elif [ ! -e "$1" ]; then echo missing
    elif [ -d "$1" ] && [ -z "$(find -H "$1" -mindepth 1 -maxdepth 1 ! -name .weave | head -n 1)" ]; then echo empty
    else echo filled; fi
}

# Docker mounts a volume with a driver or options only for a running container. So the files of such a volume are
# either in the directory that it binds, or out of sight.
describe_volume() {
    # shellcheck disable=SC2016  # Docker expands it
    template='{{if eq .Driver "local"}}{{if not .Options}}{{.Mountpoint}}{{else}}
        {{- range split (index .Options "o") ","}}{{if eq . "bind" "rbind"}}{{index $.Options "device"}}{{end}}{{end}}
        {{- end}}{{end}}'
    if ! path=$(docker volume inspect -f "$template" -- "${1%%/*}" 2>/dev/null); then echo missing
    elif [ -z "$path" ]; then echo filled
    else describe "$path${1#"${1%%/*}"}" volume; fi
}

probe() {
    position=0
    for argument; do
        section "probe $position"; position=$((position + 1)); kind=${argument%%:*}; source=${argument#*:}
        case $argument in
        image:*) docker image inspect -- "$source" 2>/dev/null || : ;;
        volume:*) describe_volume "$source" ;;
        "$kind":/*) describe "$source" "$kind" ;;
        "$kind":"~"*) describe "$(printf %s ~)${source#?}" "$kind" ;;
        *) describe "$(realpath -ms "$DIRECTORY/$source")" "$kind" ;;
        esac
    done
}
