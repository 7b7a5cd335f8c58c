#!/usr/bin/env bash
# Install weave by each documented method on a booted host, remove it as the manual says, and reboot. The host must then
# have no unit, credential, device, rule or container of weave. Run it through methods.sh; arguments select methods.
. "$(dirname "$0")/hosts.sh"

wheel=$(echo "$PWD"/dist/weave_network-*_"$(uname -m)".whl)
export PIP_NO_INDEX=1 PIP_FIND_LINKS=/root/wheels UV_NO_INDEX=1 UV_OFFLINE=1 UV_FIND_LINKS=/root/wheels
export PIPX_HOME=/opt/pipx PIPX_BIN_DIR=/usr/local/bin UV_TOOL_DIR=/opt/uv/tools UV_TOOL_BIN_DIR=/usr/local/bin
host=0

run() { on $host sh -ec "$1" >/dev/null; }
start_service() { run "${1:-weave} install --ipalloc-range 10.32.0.0/12 && systemctl enable --quiet --now weave"; }
load_image() {
    run 'systemctl --quiet enable --now docker.socket docker.service'
    WEAVE_IMAGE=$(on $host docker load --quiet -i dist/weave-image-*-"$(dpkg --print-architecture)".docker.tar.gz | awk 'END { print $NF }')
    export WEAVE_IMAGE WEAVE_SLEEVE_IMAGE=$WEAVE_IMAGE
}

install_package() { run 'sh dist/install.sh --ipalloc-range 10.32.0.0/12'; }
remove_package() { run 'weave reset; apt-get purge -y -qq weave'; }

# install.sh takes the archive on a host without apt.
install_archive() { run 'mount --bind /dev/null /usr/bin/apt-get; sh dist/install.sh --ipalloc-range 10.32.0.0/12'; }
remove_archive() { run 'weave reset; weave uninstall && rm -r /opt/weave'; }

install_pip() { run "$PYTHON -m venv /opt/weave; /opt/weave/bin/pip install $wheel"; start_service /opt/weave/bin/weave; }
remove_pip() { run 'weave reset; weave uninstall; /opt/weave/bin/pip uninstall --yes weave-network'; }

install_pipx() { run "/root/tools/bin/pipx install --python $PYTHON $wheel"; start_service; }
remove_pipx() { run 'weave reset; weave uninstall; /root/tools/bin/pipx uninstall weave-network'; }

install_uv() { run "/root/tools/bin/uv tool install --quiet --python $PYTHON $wheel"; start_service; }
remove_uv() { run 'weave reset; weave uninstall; /root/tools/bin/uv tool uninstall weave-network'; }

install_wrapper() {
    load_image
    run "docker run --rm $WEAVE_IMAGE cat /opt/weave/share/weave/examples/containers/weave > /usr/local/bin/weave"
    run 'chmod +x /usr/local/bin/weave; weave launch --ipalloc-range 10.32.0.0/12'
}
remove_wrapper() { run 'weave reset; weave uninstall; rm -f /usr/local/bin/weave'; }

install_compose() {
    load_image
    run 'mkdir /etc/weave; (umask 077; echo "a password of this test" > /etc/weave/password)'
    run 'cd examples/containers; docker compose --progress quiet up -d'
    wait_for run 'docker exec weave weave status'
}
remove_compose() {
    run 'cd examples/containers; docker compose exec -T router weave reset; docker compose --progress quiet down'
    run 'rm /etc/weave/password'  # the operator has created it
}

list_remains() {
    on $host sh -c '
        systemctl list-unit-files --no-legend "weave*"; systemctl list-units --all --no-legend "weave*"
        find /etc/weave /var/lib/weave -type f \( -name "password*" -o -name "*.db*" \) 2>/dev/null
        ip -oneline link | grep -E "weave|vxlan"
        nft list ruleset 2>/dev/null | grep -i weave
        ! systemctl is-active --quiet docker || docker ps --all --quiet'
}

[ $# != 0 ] || set -- package archive pip pipx uv wrapper compose
for method; do
    host=$((host + 1))
    boot $host
    wait_for is_booted $host
    "install_$method"
    wait_for on $host ip link show weave
    [ -n "$(list_remains || :)" ]
    "remove_$method"
    shut_down $host
    boot $host
    wait_for is_booted $host
    remains=$(list_remains || :)
    [ -z "$remains" ] || { step "$method leaves: $remains" >&2; exit 1; }
    shut_down $host
    step "$method: ok"
done
