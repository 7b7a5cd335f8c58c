"""Encrypted links in the kernel's data path: WireGuard and IPsec.

    key_exchange  two hosts agree on keys over the mesh, and rekey regularly
    probing       health checks that verify a tunnel and detect its failure
    candidates    the tunnel types that both hosts support, in order of preference
    core          the state machine that runs these three for all peers
    ruleset       nftables rules that keep VXLAN from leaving or entering outside its tunnel
    service       the I/O layer, which connects `core` to the kernel, sockets and a clock

`weave.net.wireguard` and `weave.net.ipsec` configure the kernel.
"""
