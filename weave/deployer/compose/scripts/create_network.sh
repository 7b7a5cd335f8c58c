# NAME OPTION...: create a network, unless a simultaneous deployment of another project has done so.
name=$1; shift
exec 8<"$ROOT"; flock -w 120 8
docker network ls --format '{{.Name}}' | grep -qxF -e "$name" || docker network create "$@"
