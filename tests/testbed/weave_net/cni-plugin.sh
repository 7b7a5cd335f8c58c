#!/bin/bash
# Imitate Weave Net's CNI plugin and policy controller: only pods named allowed-* can connect to other pods.
set -eu
if [ "$CNI_COMMAND" = VERSION ]; then exec echo '{"cniVersion": "0.3.0", "supportedVersions": ["0.3.0"]}'; fi
grep -qsx weaver /proc/[0-9]*/comm || { echo '{"code": 100, "msg": "Weave Net is not running"}'; exit 1; }
[ "$CNI_COMMAND" = ADD ] || exit 0

veth=vethwepl${CNI_CONTAINERID:0:7} netns=${CNI_NETNS##*/}
ip link add "$veth" master weave up type veth peer name eth0 netns "$netns"
read -r _ _ cidr _ < <(ip -4 -brief address show weave)
address=${cidr%.*}.$(< "/sys/class/net/$veth/ifindex")
ip -netns "$netns" -batch - <<END
address add $address/${cidr#*/} dev eth0
link set eth0 up
route add default via ${cidr%/*}
END
if [[ $CNI_ARGS = *K8S_POD_NAME=allowed-* ]]; then ipset add 'weave-;rGqyMIl1HN^cfDki~Z$3]6!N' "$address"; fi
echo "{\"cniVersion\": \"0.3.0\", \"ips\": [{\"version\": \"4\", \"address\": \"$address/${cidr#*/}\"}]}"
