"""Configure the kernel's datapath: bridge, VXLAN, forwarding entries, firewall and container interfaces.

`weave.net.datapath.Datapath` is the entry point: `async with Datapath.open(config) as datapath`, then `set_remotes`,
`set_endpoints` and `attach`.
"""
