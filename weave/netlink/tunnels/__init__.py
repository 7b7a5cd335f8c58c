"""The messages of WireGuard, XFRM and Open vSwitch."""
