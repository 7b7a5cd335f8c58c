# PATH: unpack the archive of the input into the staging directory of a path.
. ./files.sh
umask 022; mkdir -p -- "${1%/*}/"
staging=$(staging "$1"); rm -rf -- "$staging"; mkdir -m 700 -- "$staging"
archive --extract --same-owner --same-permissions --read-full-records --directory="$staging"
