"""Build the messages that list and destroy ipsets. No I/O. Numbers are from linux/netfilter/ipset/ip_set.h."""

from weave.netlink import codec
from weave.netlink.codec import Message
from weave.netlink.netfilter.nftables import GENERIC, NFPROTO_IPV4

NFNL_SUBSYS_IPSET = 6
IPSET_PROTOCOL_MIN = 6
IPSET_CMD_DESTROY = 3
IPSET_CMD_LIST = 7
IPSET_ATTR_PROTOCOL = 1
IPSET_ATTR_SETNAME = 2
IPSET_ATTR_FLAGS = 6
IPSET_FLAG_LIST_SETNAME = 2
NLA_F_NET_BYTEORDER = 0x4000


def dump_names() -> Message:
    """Request the names of all sets, without their elements."""
    flags = codec.attribute(IPSET_ATTR_FLAGS | NLA_F_NET_BYTEORDER, IPSET_FLAG_LIST_SETNAME.to_bytes(4))
    return _message(IPSET_CMD_LIST, flags)


def read_name(body: bytes) -> str:
    """Read one reply to `dump_names`."""
    return codec.read_text(codec.read_attributes(body, GENERIC.size).get(IPSET_ATTR_SETNAME))


def destroy(name: str) -> Message:
    """Destroy a set. Fails while a rule or another set refers to the set."""
    return _message(IPSET_CMD_DESTROY, codec.string_attribute(IPSET_ATTR_SETNAME, name))


def _message(command: int, attribute: bytes) -> Message:
    header = GENERIC.pack(NFPROTO_IPV4, 0, 0) + codec.u8(IPSET_ATTR_PROTOCOL, IPSET_PROTOCOL_MIN)
    return Message(NFNL_SUBSYS_IPSET << 8 | command, 0, header + attribute)
