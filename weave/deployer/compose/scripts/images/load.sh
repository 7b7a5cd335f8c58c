# PIN PLATFORM LAYERS: load the archive of the input, and pin its image.
# Prints only why Docker rejects an archive, so that the caller can distinguish that from an interruption.
. ./ledger.sh
reject() { echo "rejected: $1"; exit 0; }
loaded=$(docker load --quiet 2>&1) || reject "$loaded"
id=$(echo "$loaded" | sed -n 's/^Loaded image ID: //p' | tail -n 1)
[ -n "$id" ] || reject "$loaded"
# The containerd store can report success although a layer is missing. Creating a container detects that.
created=$(docker create --pull never --platform "$2" --network none --entrypoint none "$id" 2>&1) || reject "$created"
docker rm --volumes "$(echo "$created" | grep -xE '[0-9a-f]{64}')" >/dev/null
if is_brought "$id"; then pin "$id" "$1" sent "$3"; else pin "$id" "$1" pinned "$3"; fi
