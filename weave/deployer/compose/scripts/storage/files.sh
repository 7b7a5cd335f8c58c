# The functions that measure and copy data, with GNU tar and coreutils.
export LC_ALL=C; unset TAR_OPTIONS
staging() { printf %s "${1%/*}/.weave-incoming-${1##*/}"; }
is_filled() { [ -e "$1" ] && { [ ! -d "$1" ] || [ -n "$(find -H "$1" -mindepth 1 -maxdepth 1 | head -n 1)" ]; }; }

# Fail at any message, because tar only warns about an xattr that it cannot set.
strictly() {
    { messages=$("$@" 2>&1 >&3) && [ -z "$messages" ]; } 3>&1 || { printf %s "$messages" | head -n 1 >&2; exit 1; }
}

# ACLs travel as xattrs, which have numeric IDs. `--acls` would map them by the names of users.
archive() {
    strictly tar --file=- --blocking-factor=128 --numeric-owner --warning=no-timestamp --warning=no-file-ignored \
        --xattrs --xattrs-include='*' --xattrs-exclude=security.selinux "$@"
}
