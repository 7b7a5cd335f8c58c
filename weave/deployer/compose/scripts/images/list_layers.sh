# NAME: print the layers of each image. An incomplete list costs only time.
. ./ledger.sh
list_known "$1"
docker image ls -q | sort -u | xargs -r docker image inspect -f '{{json .RootFS.Layers}}' 2>/dev/null || :
# The ledger has the layers of sent images, which Docker may hide.
[ ! -e ledger ] || while read -r id _ _ layers; do
    [ -z "$layers" ] || ! id_of "$id" >/dev/null 2>&1 || echo "$layers"
done < ledger
