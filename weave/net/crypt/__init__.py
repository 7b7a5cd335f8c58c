"""Encrypted links in the kernel's data path: WireGuard and IPsec.

    key_exchange  two hosts agree on keys over the mesh, and rekey regularly
    probing       packets through a tunnel prove that it works, and detect when it stops
    candidates    the tunnels that both hosts support, best first
    core          the state machine that runs these three for all peers
    ruleset       nftables rules that keep VXLAN from leaving or entering outside its tunnel
    service       the I/O around the core

`weave.net.wireguard` and `weave.net.ipsec` configure the kernel.
"""
