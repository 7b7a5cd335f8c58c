#!/usr/bin/env bash
# Write weave for ARCH with its own CPython, to be installed at PREFIX: deploy/bundle.sh DIRECTORY PREFIX
#
# The Debian package, the image and the archive of install.sh contain this tree. It needs only the host's glibc and libgcc.
# No program of ARCH runs, so a cross build needs no emulator.
cd "$(dirname "$0")/.." && source deploy/common.sh

home=$1 prefix=$2
arch=${ARCH:-$(native_arch)}
machine=$(machine_of "$arch")
stdlib=lib/python$(< .python-version)
site=$home/$stdlib/site-packages
PACKAGES=(python openssl libsqlite libffi libzlib)
LIBRARIES=(libssl.so.3 libcrypto.so.3 libsqlite3.so.0 libffi.so.8 libz.so.1)
UNUSED_MODULES=(test tkinter idlelib 'turtle*' curses ensurepip venv pydoc_data profiling 'config-*' site-packages '*.orig')
# All but the test modules need a library that is not bundled.
UNUSED_EXTENSIONS=(
    '*_test' '_test*' 'xx*' _xxtestfuzz
    _bz2 '_curses*' _decimal _elementtree _lzma _remote_debugging _tkinter _uuid _zstd pyexpat readline
)

copy_interpreter() {
    local source=$staging/cpython name
    scripts/rattler.sh python "$(< .python-version):$machine" "$source" "$prefix"
    mkdir -p "$home/bin" "$home/lib/licenses"
    cp -L "$source/bin/python3" "$home/bin"
    ln -s python3 "$home/bin/python"
    # Running daemons import from the standard library as long as its files keep their times.
    cp -r --preserve=timestamps "$source/$stdlib" "$home/lib"
    for name in "${LIBRARIES[@]}"; do install -m 644 "$source/lib/$name" "$home/lib"; done
    for name in "${PACKAGES[@]}"; do cp -r "$source/licenses/$name"-[0-9]* "$home/lib/licenses"; done

    for name in "${UNUSED_MODULES[@]}"; do find "$home/$stdlib" -maxdepth 1 -name "$name" -exec rm -r {} +; done
    for name in "${UNUSED_EXTENSIONS[@]}"; do find "$home/$stdlib/lib-dynload" -name "$name.cpython-*" -delete; done
    find "$home/$stdlib" -name __pycache__ -prune -exec rm -r {} +
    find "$home/lib" -type f -exec chmod 644 {} +
    "$("$compiler" -print-prog-name=strip)" --strip-unneeded "$home/bin/python3" "$home"/lib/*.so.* "$home/$stdlib"/lib-dynload/*.so
}

# The bundled OpenSSL reads its CA certificates below PREFIX. These are Debian's paths; install.sh knows the others.
link_ca_certificates() {
    mkdir "$home/ssl"
    ln -s /etc/ssl/certs/ca-certificates.crt "$home/ssl/cert.pem"
    ln -s /etc/ssl/certs "$home/ssl/certs"
}

install_dependencies() {
    local glibc tags=()
    for glibc in 2014 _2_17 _2_26 _2_28 _2_34; do tags+=(--platform "manylinux${glibc}_$machine"); done
    pip install --target "$site" "${tags[@]}" --only-binary :all: --no-deps --no-compile --root-user-action ignore \
        --require-hashes -r requirements/runtime.txt
    rm -rf "${site:?}/bin"
}

install_weave() {
    local wheel program module function
    [ -n "${WHEEL_DIRECTORY:-}" ] || ARCH=$arch deploy/wheel.sh "$staging" >/dev/null
    wheel=$(echo "${WHEEL_DIRECTORY:-$staging}"/weave_network-*_"$machine".whl)
    [[ $wheel =~ manylinux_2_([0-9]+)_ && ${BASH_REMATCH[1]} -le $MIN_GLIBC_MINOR ]] ||
        fail "${wheel##*/} needs a newer glibc than 2.$MIN_GLIBC_MINOR; build on Debian 12"
    .venv/bin/python -m zipfile --extract "$wheel" "$site"
    mv "$site"/weave_network-*.data/data/share "$home/share"
    rm -r "$site"/weave_network-*.data
    chmod 755 "$site/weave/cni/weave-net"
    grep -rlZz '^#!' "$home/share/weave" | xargs -0 chmod 755  # zipfile does not restore modes
    while IFS=' =:' read -r program module function; do
        printf '#!%s/bin/python3\nimport sys\n\nfrom %s import %s\n\nsys.exit(%s())\n' \
            "$prefix" "$module" "$function" "$function" > "$home/bin/$program"
        chmod 755 "$home/bin/$program"
    done < <(grep ' = ' "$site"/weave_network-*.dist-info/entry_points.txt)
}

compiler=$(compiler_for "$arch")
scripts/setup.sh build
staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
copy_interpreter
link_ca_certificates
install_dependencies
install_weave
