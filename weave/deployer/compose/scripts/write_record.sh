# NUMBER [KEPT]: replace the record with the input, and link the current release. Remove what KEPT does not list.
umask 077; cat > data.new; sync data.new; mv data.new data.json; rm -f started.json
if [ -n "$1" ]; then ln -sfn "releases/$1/compose.json" compose.json; else rm -f compose.json; fi
[ $# -gt 1 ] || exit 0
for entry in releases/* files/*; do case " $2 " in *" $entry "*) ;; *) rm -rf -- "$entry" ;; esac; done
