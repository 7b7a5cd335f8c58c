# DIRECTORY BYTES SCRIPT ARGUMENT...: store the input, and run a script only if the input is complete.
# The script has a session of its own, and writes to no pipe that can break, so it finishes without ssh.
# shellcheck disable=SC2094,SC3067
cd -P "$1/.weave"; [ -O . ]
input=$(mktemp -p .); output=$(mktemp -p .)
exec 4>"$input" 5<"$input" 6>"$output" 7<"$output"; rm "$input" "$output"
cat >&4; [ "$(stat -Lc %s /proc/self/fd/5)" = "$2" ]
script=$3; shift 3
status=0; setsid sh -ec "$script" sh "$@" <&5 >&6 2>&6 || status=$?
cat <&7; exit $status
