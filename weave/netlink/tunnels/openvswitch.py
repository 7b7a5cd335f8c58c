"""Build the message that deletes an Open vSwitch datapath. No I/O. Numbers are from linux/openvswitch.h."""

from weave.netlink.codec import Message, string_attribute
from weave.netlink.generic import GENERIC

DATAPATH_FAMILY = "ovs_datapath"
OVS_DATAPATH_VERSION = 2
OVS_DP_CMD_DEL = 2
OVS_DP_ATTR_NAME = 1
_NO_IFINDEX = bytes(4)
"""The `ovs_header` of a request that selects the datapath by name."""


def delete_datapath(family: int, name: str) -> Message:
    """Delete a datapath and its tunnel devices. RTM_DELLINK cannot delete a datapath."""
    header = GENERIC.pack(OVS_DP_CMD_DEL, OVS_DATAPATH_VERSION) + _NO_IFINDEX
    return Message(family, 0, header + string_attribute(OVS_DP_ATTR_NAME, name))
