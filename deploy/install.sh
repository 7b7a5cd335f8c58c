#!/bin/sh
# Install or upgrade weave on this host, and run `weave install` with the given arguments. Run this script as root.
#
#   sh install.sh                  on the first host
#   sh install.sh --join host1     on each other host
#
# The script picks the Debian package on hosts with apt, and otherwise the archive. Both have their own Python. The script
# takes the file from WEAVE_RELEASE, which is a directory or an https URL, or else from its own directory, or else from the URL
# of the release.
set -eu
RELEASE_URL=
USE_CONTAINER="run the router in a container (docs/install.md)"
CA_BUNDLES="/etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem /etc/ssl/cert.pem"

fail() { echo "install.sh: $*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }

# quietly COMMAND...: show the command's output only if the command fails.
quietly() {
    "$@" </dev/null >"$work/output" 2>&1 || { cat "$work/output" >&2; return 1; }
}

# installed_version PREFIX: print nothing if weave is not installed there. This works even if weave cannot start.
installed_version() {
    sed -n 's/^__version__ = "\(.*\)"$/\1/p' "$1"/lib*/python3*/site-packages/weave/__init__.py 2>/dev/null | tail -n 1
}

find_source() {
    if [ -n "${WEAVE_RELEASE:-}" ]; then
        echo "$WEAVE_RELEASE"
    elif [ -f "$0" ] && [ -f "$(dirname "$0")/SHA256SUMS" ]; then
        dirname "$0"
    elif [ -n "$RELEASE_URL" ]; then
        echo "$RELEASE_URL"
    else
        fail "SHA256SUMS is not beside this script; copy the release's files there, or set WEAVE_RELEASE to their directory or URL"
    fi
}

fetch() {
    case $source in
        https://*)
            has curl || fail "curl is not installed; it is needed to download from $source"
            curl --fail --silent --show-error --location --proto '=https' --connect-timeout 20 --max-time 900 \
                --output "$work/$1" "${source%/}/$1" ;;
        *://*) fail "$source is neither a directory nor an https URL" ;;
        *) cp -- "$source/$1" "$work/$1" ;;
    esac || fail "cannot get $1 from $source"
}

# fetch_verified PATTERN: fetch the file whose name in SHA256SUMS matches, and print its path.
fetch_verified() {
    line=$(tr -d '\r' < "$work/SHA256SUMS" | grep -E "^[0-9a-f]{64}  $1\$") || fail "the release in $source has no file $1"
    name=${line#*  }
    fetch "$name"
    (cd "$work" && echo "$line" | sha256sum -c - >/dev/null 2>&1) ||
        fail "the checksum of $name differs from SHA256SUMS; nothing was installed. Get the file again"
    echo "$work/$name"
}

install_deb() {
    package=$(fetch_verified "weave_[0-9A-Za-z.+]+_$(dpkg --print-architecture)\\.deb")
    # shellcheck disable=SC2016
    installed=$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' weave 2>/dev/null) || true
    if [ "${installed%% *}" = installed ] && [ "${installed#* }" = "$(dpkg-deb --field "$package" Version)" ]; then return; fi
    is_replaced=true
    export DEBIAN_FRONTEND=noninteractive
    echo "installing ${package##*/} with apt"
    quietly apt-get -qq update || echo "install.sh: continuing with the old package lists" >&2
    # The version may be lower: development builds are not ordered, and a rollback installs an older release.
    quietly apt-get -q -o DPkg::Lock::Timeout=300 install --yes --allow-downgrades --no-remove --no-install-recommends \
        "$package" || fail "apt cannot install the package; see above. The package needs Debian 12, Ubuntu 22.04 or newer"
}

# Print nothing for another C library. A minimal system may lack getconf.
glibc_minor() {
    { getconf GNU_LIBC_VERSION || ldd --version; } 2>/dev/null | sed -En '1s/.*(glibc|GLIBC|GNU libc).* 2\.([0-9]+)[.0-9]*$/\2/p'
}

# can_create DIRECTORY: is the directory, or else its parent, on a writable file system?
can_create() { if [ -d "$1" ]; then [ -w "$1" ]; else can_create "$(dirname "$1")"; fi; }

# The archive replaces a virtual environment too. Other files in /opt/weave stay. The checksum is recorded last, so that
# a run after an interruption installs the archive again.
install_archive() {
    archive=$(fetch_verified "weave_[0-9A-Za-z.+]+_$(uname -m)\\.tar\\.gz")
    checksum=$(sha256sum < "$archive")
    if [ "$(cat $prefix/lib/archive.sha256 2>/dev/null)" = "$checksum" ]; then return; fi
    is_replaced=true
    echo "installing ${archive##*/} in $prefix"
    staging=$prefix/.new
    rm -rf $staging && mkdir -p $staging
    tar -xzf "$archive" -C $staging || fail "cannot extract ${archive##*/} in $staging; the installed version is unchanged"
    for bundle in $CA_BUNDLES; do
        if [ -e "$bundle" ]; then ln -sf "$bundle" $staging/ssl/cert.pem; break; fi
    done
    quietly $staging/bin/python3 -m compileall -q -s $staging -p $prefix $staging/lib ||
        fail "the archive's Python does not run; see above. The installed version is unchanged"
    rm -rf ${prefix:?}/lib $prefix/lib64 $prefix/pyvenv.cfg $prefix/bin/python* $prefix/bin/pip*
    mv $staging/lib $prefix
    cp -a --remove-destination $staging/. $prefix
    rm -r $staging
    if has restorecon; then restorecon -R $prefix; fi
    echo "$checksum" > $prefix/lib/archive.sha256
}

# After the upgrade, the router would refuse its old peers. A command that cannot start does not know the running version.
refuse_old_router() {
    if ! running=$($prefix/bin/weave report -f Version </dev/null 2>/dev/null); then
        systemctl is-active --quiet weave 2>/dev/null || return 0
        running=$previous
    fi
    case $running in
        [0-3].*)
            fail "this host runs weave $running, which does not connect to this release; nothing was changed. Upgrade all" \
                "hosts to 4.0.0 first; or stop all routers, install this release, and reboot" ;;
    esac
}

restart_outdated_services() {
    if ! $was_configured; then return; fi
    if ! $is_replaced && reason=$($prefix/bin/python3 -P -m weave.install.running_router 2>/dev/null); then return; fi
    if ! $is_replaced && systemctl is-active --quiet weave; then echo "restarting the router${reason:+, because $reason}"; fi
    systemctl try-restart weave weave-npc
}

start_service() {
    restart_outdated_services && systemctl enable --quiet --now weave ||
        fail "weave $current is installed, but does not start; see: journalctl --unit weave --unit weave-npc"
}

print_result() {
    if [ "$WEAVE_INSTALL_SCRIPT" = upgrade ]; then
        echo "replaced weave $previous with $current"
        if [ -d /run/systemd/system ]; then
            echo "weave is running; verify the network with: weave check"
        else
            echo "a running router keeps the old version until you run \`weave stop\`, and launch it again"
        fi
    elif [ -d /run/systemd/system ]; then
        echo "weave $current is running; try: weave status"
    fi
}

usage() {
    cat <<'END'
Usage: sh install.sh [--join HOST] [ROUTER OPTION]... [PEER]...

Install or upgrade weave on this host, run `weave install` with the arguments, and start the service. Run this script as root.
WEAVE_RELEASE is the directory or https URL of the release (default: the directory of this script).
END
}

check_platform() {
    case "$(uname -s) $(uname -m) $(getconf LONG_BIT 2>/dev/null || echo 64)" in
        "Linux x86_64 64" | "Linux aarch64 64") ;;
        *) fail "weave needs a 64-bit Linux system on x86-64 or arm64" ;;
    esac
    [ -n "$(glibc_minor)" ] || fail "weave needs glibc, and this system has another C library, such as musl; $USE_CONTAINER"
    [ "$(glibc_minor)" -ge 34 ] || fail "weave needs glibc 2.34 or newer; upgrade this system, or $USE_CONTAINER"
}

# A host keeps its method, because its systemd units name the programs of that method.
choose_method() {
    if [ ! -x /opt/weave/bin/weave ] && has apt-get && { [ -x /usr/lib/weave/bin/weave ] || can_create /usr/lib/weave; }; then
        method=deb prefix=/usr/lib/weave
    else
        method=archive prefix=/opt/weave
    fi
    for directory in $prefix /etc/weave; do
        can_create "$directory" || fail "$directory is on a read-only file system; make it writable, or $USE_CONTAINER"
    done
}

main() {
    for argument in "$@"; do
        case $argument in -h | --help) usage; return ;; esac
    done
    [ "$(id -u)" = 0 ] || fail "only root can install weave: try sudo"
    umask 022
    export WEAVE_INSTALL_SCRIPT=1  # the package and `weave install` omit the steps that this script performs
    PATH=$PATH:/usr/sbin:/sbin
    check_platform
    choose_method
    source=$(find_source)
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    chmod 755 "$work"  # apt reads the package as another user
    fetch SHA256SUMS
    previous=$(installed_version $prefix)
    refuse_old_router
    is_replaced=false was_configured=false
    if [ -e /etc/weave/weave.env ]; then was_configured=true; fi
    "install_$method"
    current=$(installed_version $prefix)
    if [ "${previous:-$current}" != "$current" ] && $was_configured; then WEAVE_INSTALL_SCRIPT=upgrade; fi

    # After `curl | sh`, standard input is this script, and a prompt for the token needs the terminal.
    if [ ! -f "$0" ] && (: </dev/tty) 2>/dev/null; then exec </dev/tty; fi
    $prefix/bin/weave install "$@"
    if [ -d /run/systemd/system ]; then start_service; fi
    print_result
}

main "$@"
