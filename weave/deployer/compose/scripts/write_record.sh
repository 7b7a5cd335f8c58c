# NUMBER: replace the record with the input, and link the Compose file of a release, if the host has that.
umask 077; cat > data.new; sync data.new; mv data.new data.json
if [ -e "releases/$1/compose.json" ]; then ln -sfn "releases/$1/compose.json" compose.json; else rm -f compose.json; fi
sync .; rm -f started.json
