#!/usr/bin/env bash
# Provide the programs that requirements/programs.txt declares for some purposes: scripts/programs.sh PURPOSE...
#
# Only installing needs root (scripts/need.sh). Unpacking writes nothing outside build/programs:
#
#   root/    packages of this machine's release, with the dependencies that the machine lacks
#   bin/     for each declared program in root/, a wrapper that sets its library path
#   SUITE/   packages of another Debian release; SUITE.unavailable has the reason if the mirror lacks them
#
# Debian sid changes daily, so the versions of its packages are printed. A checkout keeps the versions that it has unpacked.
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# -ge 1 ] || { echo "usage: $0 PURPOSE..." >&2; exit 2; }

PROGRAMS=$PWD/build/programs
ROOT=$PROGRAMS/root
APT=$PROGRAMS/apt
KEYRING=$PWD/requirements/debian-archive-keyring.gpg  # Ubuntu's copy is optional, and lacks the keys of newer releases

is_present() {
    case $1 in
        /*) [ -e "$1" ] || [ -e "$ROOT$1" ] ;;
        *) PATH="$PROGRAMS/bin:$PATH:/usr/sbin:/sbin" type -P "$1" >/dev/null ;;
    esac
}

# Run apt-get or apt-cache with private package lists and a private cache.
private() {
    local tool=$1; shift
    mkdir -p "$APT/lists/partial" "$APT/cache/archives/partial"
    LC_ALL=C "$tool" -o "Dir::State::Lists=$APT/lists" -o "Dir::Cache=$APT/cache" -o Debug::NoLocking=true \
        -o "APT::Sandbox::User=$(id -un)" -o Acquire::Languages=none -o Acquire::Retries=3 "$@"
}

# Print the first package of A|B that this release has.
choose_package() {
    local package
    for package in ${1//|/ }; do
        if [[ $(private apt-cache policy "$package") =~ Candidate:\ [0-9] ]]; then break; fi
    done
    echo "$package"
}

extract_archives() {
    mkdir -p "$1"
    find "$APT/cache/archives" -name '*.deb' -print0 | xargs -0 -r -P "$(nproc)" -I{} dpkg-deb --extract {} "$1"
}

write_wrapper() {
    local name=$1 directory libraries=
    for directory in "$ROOT"/{usr/,}lib/*-linux-gnu*{,/systemd,/pulseaudio} "$ROOT/usr/lib/$name"; do
        if [ -d "$directory" ]; then libraries+=${libraries:+:}\$root${directory#"$ROOT"}; fi
    done
    for directory in "usr/lib/$name" usr/bin usr/sbin bin sbin; do  # usr/bin/chromium has absolute paths in it
        [ -f "$ROOT/$directory/$name" ] || continue
        printf '#!/bin/sh\nroot=%q\nLD_LIBRARY_PATH="%s" exec "$root/%s" "$@"\n' "$ROOT" "$libraries" \
            "$directory/$name" > "$PROGRAMS/bin/$name"
        chmod 755 "$PROGRAMS/bin/$name"
        return
    done
}

unpack() {
    local choice name packages=()
    echo "unpacking $* into build/programs"
    rm -rf "$APT"
    private apt-get -qq update
    for choice; do
        if [[ $choice = *"|"* ]]; then packages+=("$(choose_package "$choice")"); else packages+=("$choice"); fi
    done
    private apt-get -qq install --yes --download-only --reinstall --no-install-recommends "${packages[@]}" >/dev/null
    extract_archives "$ROOT"
    mkdir -p "$PROGRAMS/bin"
    for name in "${wrapped[@]}"; do write_wrapper "$name"; done
    rm -rf "$APT"
}

download_from_suite() {
    local suite=$1 mirror; shift
    # shellcheck disable=SC2016
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' | grep -m1 '/debian/$') || true
    mirror=${MIRROR:-${mirror:-http://deb.debian.org/debian}}
    local sources=(-o "Dir::Etc::SourceList=$APT/sources.list" -o "Dir::Etc::SourceParts=$APT/none")
    mkdir -p "$APT/none"
    echo "deb [signed-by=$KEYRING] $mirror $suite main" > "$APT/sources.list"
    private apt-get "${sources[@]}" -qq update || return
    cd "$APT/cache/archives" && private apt-get "${sources[@]}" -qq download "${@/%//$suite}"
}

# Make the programs in a directory use its C library, which is newer than this machine's. A wrapper would not do,
# because Podman executes /proc/self/exe.
relink_programs() {
    local loader program
    loader=$(find "$1" -path '*-linux-gnu*/ld-linux*' -type f -print -quit)
    [[ $loader && -d $1/usr/bin ]] || return 0
    while read -r program; do
        patchelf --print-interpreter "$program" >/dev/null 2>&1 || continue
        patchelf --set-interpreter "$loader" "$program"
        patchelf --force-rpath --set-rpath "${loader%/*}" "$program"
    done < <(find "$1/usr/bin" "$1/usr/lib" -type f -executable -not -path '*-linux-gnu*')
}

# Mirrors drop old releases. That must not stop all other tests, so the tests of that release are skipped instead.
unpack_suite() {
    local suite=$1 output; shift
    [ "$(cat "$PROGRAMS/$suite/packages" 2>/dev/null)" != "$*" ] || return 0
    echo "unpacking $* of Debian $suite into build/programs/$suite"
    rm -rf "$APT" "${PROGRAMS:?}/$suite" "$PROGRAMS/$suite.unavailable"
    mkdir -p "$PROGRAMS"
    if output=$(download_from_suite "${suite%+*}" "$@" 2>&1); then
        extract_archives "$PROGRAMS/$suite"
        relink_programs "$PROGRAMS/$suite"
        find "$APT/cache/archives" -name '*.deb' -exec dpkg-deb --show {} \; | sort > "$PROGRAMS/$suite/versions"
        echo "$*" > "$PROGRAMS/$suite/packages"
    else
        echo "cannot download packages of Debian $suite: ${output##*$'\n'}" | tee "$PROGRAMS/$suite.unavailable" >&2
    fi
    rm -rf "$APT"
}

installed=() wrapped=() required=()
declare -A unpacked=() suites=()
while read -r purposes source package names; do
    [[ $purposes && $purposes != \#* ]] || continue
    is_needed=
    for purpose; do if [[ ,$purposes, = *,$purpose,* ]]; then is_needed=yes; fi; done
    [ "$is_needed" ] || continue
    case $source in install|unpack) ;; *) suites[$source]+=" $package" ;; esac
    for name in $names; do
        required+=("$name")
        if [ "$source" = install ]; then installed+=("$name:$package"); continue; fi
        [[ $name = /* ]] || wrapped+=("$name")
        is_present "$name" || unpacked[$package]=
    done
done < requirements/programs.txt

exec 8< scripts/programs.sh
flock 8  # concurrent runs would share $APT
scripts/need.sh "${installed[@]}"
if ((${#unpacked[@]})); then unpack "${!unpacked[@]}"; fi
for suite in "${!suites[@]}"; do
    # shellcheck disable=SC2086
    unpack_suite "$suite" ${suites[$suite]}
    if [[ $suite = sid* && -f $PROGRAMS/$suite/versions ]]; then sed 's/^/Debian sid: /; s/\t/ /' "$PROGRAMS/$suite/versions"; fi
done
for name in "${required[@]}"; do
    is_present "$name" || { echo "$name is not in the package that requirements/programs.txt names" >&2; exit 1; }
done
