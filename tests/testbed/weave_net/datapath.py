"""Create Weave Net's Open vSwitch datapath, with its veth and its VXLAN port. Numbers are from linux/openvswitch.h."""

import socket
import struct

from weave.netlink import codec, generic
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_GENERIC

CMD_NEW = 1
DATAPATH_NAME, DATAPATH_UPCALL_PID = 1, 2
PORT_TYPE, PORT_NAME, PORT_OPTIONS, PORT_UPCALL_PID = 2, 3, 4, 5
TYPE_NETDEV, TYPE_VXLAN = 1, 4
TUNNEL_DST_PORT = 1


def create(family: str, datapath_index: int, attributes: bytes) -> None:
    with Netlink(NETLINK_GENERIC) as netlink:
        family_id = generic.read_family_id(netlink.query(generic.get_family(family), "find Open vSwitch"))
        header = generic.GENERIC.pack(CMD_NEW, 1) + struct.pack("=i", datapath_index)
        netlink.run([codec.Message(family_id, 0, header + attributes)], f"create an {family}")


def add_port(kind: int, name: str, options: bytes = b"") -> None:
    attributes = codec.u32(PORT_TYPE, kind) + codec.string_attribute(PORT_NAME, name) + codec.u32(PORT_UPCALL_PID, 0)
    create("ovs_vport", socket.if_nametoindex("datapath"), attributes + options)


if __name__ == "__main__":
    create("ovs_datapath", 0, codec.string_attribute(DATAPATH_NAME, "datapath") + codec.u32(DATAPATH_UPCALL_PID, 0))
    add_port(TYPE_NETDEV, "vethwe-datapath")
    add_port(TYPE_VXLAN, "vxlan-6784", codec.nested(PORT_OPTIONS, codec.u16(TUNNEL_DST_PORT, 6784)))
