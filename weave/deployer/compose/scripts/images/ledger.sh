# The functions of the image steps. The file `known` has the host's images before a step.
id_of() { docker image inspect -f '{{.Id}}' -- "$1"; }
# The containerd store may not list an image with a reused layer.
list_known() { { docker image ls -aq --no-trunc; id_of "$1" 2>/dev/null || :; } > known; }
is_brought() { ! grep -qxF "$1" known || grep -qsE "^$1 [^ ]+ (fetched|sent)" ledger; }
append() { grep -qsxF "$*" ledger || { echo "$*" >> ledger; sync ledger; }; }
record() { id=$(id_of "$1"); if is_brought "$id"; then append "$id" "$1" fetched; fi; }
pin() { append "$@"; docker tag "$1" "$2"; }
