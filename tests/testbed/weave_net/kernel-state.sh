#!/usr/bin/env bash
# Imitate an encrypted Weave Net with its policy controller: kernel-state.sh PYTHON IPTABLES BRIDGE-CIDR LOCAL-IP PEER-IP
# Open vSwitch, ipsets and IPsec SAs are left out if the kernel lacks them. `make test-kernels` has all three.
set -eu
python=$1 iptables=$2 cidr=$3 local=$4 peer=$5
MARK=0x20000/0x20000
NOTE="-m comment --comment \"NOTE: this must go before '-j KUBE-FORWARD'\""

ip -batch - <<END
link add weave address 02:00:00:00:67:83 mtu 1376 up type bridge
address add $cidr dev weave
link add vethwe-bridge mtu 1376 master weave up type veth peer name vethwe-datapath mtu 1376
link set vethwe-datapath up
xfrm policy add src $local dst $peer proto udp dir out mark ${MARK/\// mask } tmpl src $local dst $peer proto esp spi 4096
END
"$python" "$(dirname "$0")/datapath.py" 2> /dev/null || ip link add vxlan-6784 up type vxlan external dstport 6784

add_sa() {
    ip xfrm state add src "$1" dst "$2" proto esp spi "$3" flag esn replay-window 256 \
        aead 'rfc4106(gcm(aes))' "0x$(printf %072d 1)" 128 2> /dev/null || echo "no ESP"
}
add_sa "$local" "$peer" 4096

"$iptables-restore" --wait --noflush <<END
*mangle
$(printf ':WEAVE-%s - [0:0]\n' CANARY IPSEC-{IN,OUT}{,-MARK})
-A INPUT -j WEAVE-IPSEC-IN
-A OUTPUT -j WEAVE-IPSEC-OUT
-A WEAVE-IPSEC-IN-MARK -j MARK --set-xmark $MARK
-A WEAVE-IPSEC-OUT -s $local -d $peer -p udp --dport 6784 -j WEAVE-IPSEC-OUT-MARK
-A WEAVE-IPSEC-OUT-MARK -j MARK --set-xmark $MARK
COMMIT
*nat
$(printf ':%s - [0:0]\n' WEAVE{,-CANARY})
-A POSTROUTING -j WEAVE
-A WEAVE -s $cidr ! -d $cidr -j MASQUERADE
COMMIT
*filter
$(printf ':WEAVE-%s - [0:0]\n' CANARY IPSEC-IN NPC{,-DEFAULT,-INGRESS} NPC-EGRESS{,-ACCEPT,-CUSTOM,-DEFAULT})
-A INPUT -d 127.0.0.1 -p tcp --dport 6784 -m addrtype ! --src-type LOCAL -m conntrack ! --ctstate RELATED,ESTABLISHED \
    -m comment --comment "Block non-local access to Weave Net control port" -j DROP
-A INPUT -i docker0 -d 172.17.0.1 -p tcp --dport 6783 -j DROP
-A INPUT -i weave -j WEAVE-NPC-EGRESS
-A INPUT -j WEAVE-IPSEC-IN
-I FORWARD 1 -i weave $NOTE -j WEAVE-NPC-EGRESS
-I FORWARD 2 -o weave $NOTE -j WEAVE-NPC
-I FORWARD 3 -o weave -j DROP
-I FORWARD 4 -i weave ! -o weave -j ACCEPT
-I FORWARD 5 -o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A WEAVE-IPSEC-IN -s $peer -d $local -p udp --dport 6784 -m mark ! --mark $MARK -j DROP
-A WEAVE-NPC -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A WEAVE-NPC -m physdev --physdev-out vethwe-bridge --physdev-is-bridged -j ACCEPT
-A WEAVE-NPC -j WEAVE-NPC-DEFAULT
-A WEAVE-NPC -j WEAVE-NPC-INGRESS
COMMIT
END

# User-mode Linux has neither ipset nor the other extensions below.
ipset create weaver-no-masq-local hash:net 2> /dev/null || exit 0
CLIENTS='weave-;rGqyMIl1HN^cfDki~Z$3]6!N' NAMESPACES='weave-4vtqMI+kx/2]jD%_c0S%thO%V'
ipset create "$CLIENTS" hash:ip
ipset create "$NAMESPACES" list:set
ipset add "$NAMESPACES" "$CLIENTS"
add_sa "$peer" "$local" 3221225473
"$iptables-restore" --wait --noflush <<END
*mangle
-A WEAVE-IPSEC-IN -s $peer -d $local -p esp -m esp --espspi 0xc0000001 -j WEAVE-IPSEC-IN-MARK
COMMIT
*nat
-I WEAVE -m set --match-set weaver-no-masq-local dst -j RETURN
COMMIT
*filter
-I FORWARD 3 -o weave -m state --state NEW -j NFLOG --nflog-group 86
-A OUTPUT ! -p esp -m policy --dir out --pol none -m mark --mark $MARK -j DROP
-A WEAVE-NPC-INGRESS -m set --match-set $NAMESPACES src -j ACCEPT
COMMIT
END
