"""Look up the ID of a generic netlink family. No I/O.

The kernel assigns the ID when it loads the family's module. A lookup also loads a missing module.
"""

from struct import Struct

from weave.netlink import codec
from weave.netlink.codec import MalformedNetlink, Message, read_attributes, read_fixed_header

GENERIC = Struct("=BBxx")
"""The genlmsghdr: command, version."""
GENL_ID_CTRL = 16
CTRL_CMD_GETFAMILY = 3
CTRL_ATTR_FAMILY_ID = 1
CTRL_ATTR_FAMILY_NAME = 2
CONTROL_VERSION = 1


def get_family(name: str) -> Message:
    """Request the ID of a generic netlink family."""
    return Message(
        GENL_ID_CTRL,
        0,
        GENERIC.pack(CTRL_CMD_GETFAMILY, CONTROL_VERSION) + codec.string_attribute(CTRL_ATTR_FAMILY_NAME, name),
    )


def read_family_id(body: bytes) -> int:
    """Read the reply to `get_family`."""
    read_fixed_header(GENERIC, body)
    number = read_attributes(body, GENERIC.size).get(CTRL_ATTR_FAMILY_ID, b"")
    if len(number) != 2:
        raise MalformedNetlink(f"invalid generic netlink family ID: {len(number)} bytes, expected 2")
    (family_id,) = Struct("=H").unpack(number)
    return int(family_id)
