#!/bin/sh
# Install weave from a git repository as the manual says, in a fresh system: scripts/fresh.sh SUITE tests/install/pip.sh
# Then use it: the demo, a service made and undone.
set -eux
apt-get update -qq
apt-get install -y -qq --no-install-recommends nftables >/dev/null
"$(scripts/python.sh)" -m venv /opt/weave
/opt/weave/bin/pip install --quiet "git+file://$PWD"

# What the demo needs besides is named at once, with the command that installs it.
/opt/weave/bin/weave demo 2>&1 | tee /tmp/said || true
packages=$(sed -n 's/.*`apt install \(.*\)`.*/\1/p' /tmp/said)
test -n "$packages"
# shellcheck disable=SC2086
apt-get install -y -qq --no-install-recommends $packages >/dev/null
/opt/weave/bin/weave demo

/opt/weave/bin/weave install
weave --version | grep -F "+g$(git rev-parse --short=12 HEAD)" || git describe --exact-match --tags
test -s /etc/weave/password
grep -q '^ExecStart=/opt/weave/bin/weave router' /etc/systemd/system/weave.service
test -s /usr/local/share/man/man1/weave.1
test -s /usr/local/share/bash-completion/completions/weave
test -s /opt/weave/share/weave/kubernetes/weave.yaml
weave install --undo
test ! -e /etc/weave
test ! -L /usr/local/bin/weave
