#!/bin/sh
# The life of the package's service, under systemd.
set -eux

# Nothing runs before it is configured, and no open mesh comes to be.
test "$(systemctl is-enabled weave)" = disabled
test "$(systemctl is-active weave)" = inactive
if systemctl start weave; then exit 1; fi
if weave status; then exit 1; fi

weave install

# The journal tells errors from the rest, and its lines begin with what happened: it keeps the time itself.
sed -i 's/^WEAVE_PEERS=/&--port=0/' /etc/weave/weave.env
if systemctl start weave; then exit 1; fi
systemctl stop weave
journalctl --sync
journalctl --unit weave --priority err --output cat | grep '^weave router: --port 0'
sed -i 's/--port=0$//' /etc/weave/weave.env

weave status 2>&1 | grep 'start the router with .systemctl start weave'
systemctl enable --now weave weave-npc
weave status | grep 'Encryption: enabled'
journalctl --sync
journalctl --unit weave --priority info --output cat | grep '^weave\.'
if journalctl --unit weave --output cat | grep '^[<0-9]'; then exit 1; fi
ip netns add blue
address=$(weave attach blue)

# A router that dies comes back, and one that hangs too; the container stays.
restarted() { test "$(systemctl show weave -p NRestarts --value)" = "$1" && weave status >/dev/null; }
wait_for() { for _ in $(seq 150); do if "$@"; then return; fi; sleep 0.2; done; exit 1; }
kill -9 "$(systemctl show weave -p MainPID --value)"
wait_for restarted 1
mkdir -p /run/systemd/system/weave.service.d
printf '[Service]\nWatchdogSec=3\n' > /run/systemd/system/weave.service.d/test.conf
systemctl daemon-reload
systemctl restart weave
sleep 4
restarted 0
kill -STOP "$(systemctl show weave -p MainPID --value)"
wait_for restarted 1
weave ps blue | grep "$address"

# An update goes on with the new version.
before=$(systemctl show weave -p MainPID --value)
dpkg --install dist/weave_*_"$(dpkg --print-architecture)".deb
test "$before" != "$(systemctl show weave -p MainPID --value)"
weave ps blue | grep "$address"

# policy-rc.d forbids the restart.
before=$(systemctl show weave -p MainPID --value)
printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d
chmod 755 /usr/sbin/policy-rc.d
dpkg --install dist/weave_*_"$(dpkg --print-architecture)".deb
test "$before" = "$(systemctl show weave -p MainPID --value)"
rm /usr/sbin/policy-rc.d

# With an invalid option, the old router keeps running.
sed -i 's/^WEAVE_PEERS=/&--port=0/' /etc/weave/weave.env
dpkg --install dist/weave_*_"$(dpkg --print-architecture)".deb 2> /root/warnings
grep 'were not restarted' /root/warnings
test "$before" = "$(systemctl show weave -p MainPID --value)"
sed -i 's/--port=0$//' /etc/weave/weave.env

# A failed restart is reported, and the package is configured.
mkdir -p /run/systemd/system/weave.service.d
printf '[Service]\nExecStartPre=/bin/false\n' > /run/systemd/system/weave.service.d/fail.conf
dpkg --install dist/weave_*_"$(dpkg --print-architecture)".deb 2> /root/warnings
grep 'did not restart' /root/warnings
rm /run/systemd/system/weave.service.d/fail.conf
systemctl daemon-reload
systemctl reset-failed weave
systemctl restart weave

# A removal takes the network along and keeps the state; a purge leaves only the operator's files.
weave.texlive --version | grep 'TeX Live'
dpkg --remove weave 2> /root/warnings
if grep weave.npc /root/warnings; then exit 1; fi
weave --version | grep 'TeX Live'
if ip link show weave; then exit 1; fi
nft list tables | tee /root/tables
test ! -s /root/tables
test -s /var/lib/weave/weave.db
echo '# no policy yet' > /etc/weave/policy/shop.yaml
dpkg --purge weave | grep -x /etc/weave/policy/shop.yaml
rm /etc/weave/policy/shop.yaml
rmdir /etc/weave/policy /etc/weave
dpkg --purge --force-depends texlive-binaries
find / -xdev \( -path '*weave*' -o -lname '*weave*' \) ! -path "$PWD*" ! -path '/proc/*' ! -path '/sys/*' ! -path '/var/lib/apt/*' \
    ! -path '/run/systemd/*' | tee /root/left
test ! -s /root/left
