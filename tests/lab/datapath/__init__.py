"""The datapath between hosts: VXLAN, direct routing, the sleeve, the flow cache, MTU and multicast."""
