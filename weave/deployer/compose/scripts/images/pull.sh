# REFERENCE PLATFORM: pull an image.
. ./ledger.sh
list_known "$1"
docker pull --quiet ${2:+"--platform=$2"} -- "$1"
record "$1"
