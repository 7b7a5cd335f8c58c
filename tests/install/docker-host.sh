#!/usr/bin/env bash
# Install weave on a booted host with running Docker containers, reboot, remove weave, and reboot again. The containers,
# their ports and the firewall must behave the same at every step. Run it through runtimes.sh.
#
#   host1  192.0.2.1   dns (publishes 53), site (publishes 8080), hidden (publishes nothing)
#   LAN    192.0.2.9   has a route to Docker's subnets
. "$(dirname "$0")/hosts.sh"

resolves() { "$@" nslookup -type=a printer.lan 192.0.2.1 | grep 192.0.2.7; }

is_unchanged() {
    wait_for resolves busybox
    wait_for resolves on 1 busybox
    wait_for fetch http://192.0.2.1:8080/
    wait_for serves 1 docker dns http://192.0.2.1:8080/ site
    wait_for on 1 busybox timeout 5 busybox wget -qO- http://172.30.0.9/
    refused '' fetch http://172.30.0.9/
    refused '' on 1 docker exec dns timeout 3 wget -qO- http://172.30.0.9/
    [ "$(on 1 iptables -S FORWARD | sed -n 1p)" = "-P FORWARD DROP" ]
}

firewall() {  # without the rules that depend on the start order of containers
    on 1 sh -c 'nft list tables | grep weave; iptables -S; iptables -t nat -S' | grep -v '172\.17\.0\.\|docker_gwbridge' | sort
}

reboot_host() {
    shut_down 1
    boot 1
    wait_for is_booted 1
}

weave_dns_answers() { on 1 docker exec app busybox nslookup -type=a app.weave.local | grep 'Address.* 10\.'; }

step "Docker runs a DNS server and two web servers"
boot 1
wait_for is_booted 1
ip route add 172.16.0.0/12 via 192.0.2.1
on 1 systemctl --quiet enable --now docker.socket docker.service
on 1 docker import /root/image.tar $image >/dev/null
on 1 docker network create --subnet=172.30.0.0/24 private >/dev/null
always() { on 1 docker run -d --restart=always "$@" >/dev/null; }
always --name=dns -p 53:53/udp -p 53:53/tcp -v /usr/lib:/usr/lib:ro -v /usr/lib:/lib:ro -v /usr/lib64:/lib64:ro \
    -v /usr/sbin/dnsmasq:/dnsmasq:ro --stop-signal=KILL $image sh -c 'echo root:x:0:0::/:/bin/sh > /etc/passwd &&
        exec /dnsmasq --no-daemon --user=root --no-resolv --conf-file=/dev/null --address=/printer.lan/192.0.2.7'
always --name=site -p 8080:80 $image serve site
always --name=hidden --network=private --ip=172.30.0.9 $image serve hidden
is_unchanged
before=$(firewall)

step "weave is installed"
on 1 weave install >/dev/null
on 1 systemctl --quiet enable --now weave
wait_for on 1 docker network create -d weave --ipam-driver=weave --subnet=10.32.0.0/12 mesh
always --name=app --network=mesh $image serve app
on 1 weave expose >/dev/null
is_unchanged
wait_for weave_dns_answers

step "the host reboots with weave"
reboot_host
is_unchanged
wait_for weave_dns_answers

step "weave is removed"
on 1 docker rm --force app >/dev/null
on 1 weave reset
on 1 weave install --undo >/dev/null
is_unchanged
diff <(echo "$before") <(firewall)

step "the host reboots without weave"
reboot_host
is_unchanged
diff <(echo "$before") <(firewall)
refused '' on 1 systemctl is-active weave
refused '' on 1 ip link show weave
on 1 test ! -e /etc/weave/password
step ok
