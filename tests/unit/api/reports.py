"""A status report, and its rendered text."""

OVERVIEW = """\
        Version: 3.0.0

        Service: router
       Protocol: weave 3..3
           Name: 7a:9f:eb:b6:0c:6e(h1)
     Encryption: enabled
      Admission: hosts with the password
  PeerDiscovery: enabled
        Targets: 2
    Connections: 2 (1 established, 1 failed)
          Peers: 2 (with 2 established connections)
 TrustedSubnets: none

        Service: ipam
         Status: ready
          Range: 10.32.0.0/12
  DefaultSubnet: 10.32.0.0/12

        Service: dns
         Domain: weave.local.
       Upstream: 192.0.2.53
            TTL: 1
        Entries: 3

        Service: bridge
         Device: weave
            MTU: 1450
      Addresses: 10.32.0.1/12
          Links: 1 (1 vxlan)
      Endpoints: 2
"""
GOLDEN = {
    "targets": "10.0.0.9\n10.0.0.10\n",
    "connections": """\
-> 10.0.0.9:6783         established encrypted   vxlan  7e:01:02:03:04:05(h2) encrypted=true mtu=1450
-> 10.0.0.10:6783        failed      connection refused, retry in 3 s
""",
    "peers": """\
7a:9f:eb:b6:0c:6e(h1)
   -> 10.0.0.9:6783         7e:01:02:03:04:05(h2)                 established
7e:01:02:03:04:05(h2)
   <- 10.0.0.1:40000        7a:9f:eb:b6:0c:6e(h1)                 established
""",
    "dns": """\
c1           10.32.0.9       c0ffee       7a:9f:eb:b6:0c:6e
c1           10.32.0.10      c0ffee       7a:9f:eb:b6:0c:6e
c2           10.40.0.1       beefbeefbeef 7e:01:02:03:04:05 - unreachable!
""",
    "ipam": """\
7a:9f:eb:b6:0c:6e(h1)                   524288 IPs (50.0% of total) (2 active)
7e:01:02:03:04:05(h2)                   524288 IPs (50.0% of total) - unreachable!
""",
    "endpoints": """\
02:00:00:00:00:01 10.32.0.9/12,10.32.0.10/12 c0ffee       ethwe 7a:9f:eb:b6:0c:6e(h1) local app=web
02:00:00:00:00:02 10.40.0.1/12               beefbeefbeef eth0  7e:01:02:03:04:05(h2)
""",
    "services": "no services; `weave service add --help` shows how to add one\n",
    "links": "7e:01:02:03:04:05(h2)                 vxlan  10.0.0.9        mtu=1450\n",
    "routes": "192.0.2.9 AS 64512 established for 2 h\n    10.32.0.0/13\n    10.41.0.7/32\n"
    "    10.32.0.9 (shop) is not announced: no container of it is up here\n",
}
