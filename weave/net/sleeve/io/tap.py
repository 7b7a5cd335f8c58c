"""The TAP device: the bridge port through which frames reach the sleeve process.

The device is persistent. It keeps its place in the bridge and its forwarding entries while no sleeve runs, so a
restarted sleeve continues at once. Frames have a virtio header. With segmentation and checksum offload, a frame can be
64 KiB long. Encrypting large frames makes the sleeve fast.
"""

import errno
import fcntl
import os
import struct
from functools import cache

from weave.errors import EnvironmentFailure
from weave.net.sleeve.limits import TAP_HEADER

DEVICE = "/dev/net/tun"
_TUNGETFEATURES = 0x800454CF
_TUNSETIFF = 0x400454CA
_TUNSETPERSIST = 0x400454CB
_TUNSETOFFLOAD = 0x400454D0
_TUNSETVNETHDRSZ = 0x400454D8
_IFF_TAP = 0x0002
_IFF_NO_PI = 0x1000
_IFF_VNET_HDR = 0x4000
_FLAGS = _IFF_TAP | _IFF_NO_PI | _IFF_VNET_HDR
_CSUM = 0x01
_TSO4 = 0x02
_TSO6 = 0x04
_ECN = 0x08
_USO4 = 0x20
_USO6 = 0x40
_OFFLOADS = (_CSUM | _TSO4 | _TSO6 | _ECN | _USO4 | _USO6, _CSUM | _TSO4 | _TSO6 | _ECN)
"""The offloads to enable on the TAP device; the second set is for kernels before 6.2."""


@cache
def has_tap() -> bool:
    """Return whether this process can use TAP devices, without creating one.

    The device file alone proves little: opening it fails without the kernel module, and in a container without access.
    """
    try:
        descriptor = os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError:
        return False
    try:
        answer = fcntl.ioctl(descriptor, _TUNGETFEATURES, bytes(4))
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return bool(struct.unpack("I", answer)[0] & _FLAGS == _FLAGS)


def ensure_tap(name: str) -> None:
    """Create the persistent TAP device in the calling thread's network namespace, unless the device exists."""
    descriptor = open_tap(name)
    try:
        fcntl.ioctl(descriptor, _TUNSETPERSIST, 1)
    finally:
        os.close(descriptor)


def attach_tap(name: str) -> tuple[int, bool]:
    """Open the TAP device; return the descriptor and whether the kernel supports UDP segmentation offload."""
    descriptor = open_tap(name)
    fcntl.ioctl(descriptor, _TUNSETVNETHDRSZ, struct.pack("i", TAP_HEADER))
    for offloads in _OFFLOADS:
        try:
            fcntl.ioctl(descriptor, _TUNSETOFFLOAD, offloads)
        except OSError:
            continue
        return descriptor, bool(offloads & _USO4)
    os.close(descriptor)
    raise EnvironmentFailure(f"the kernel offers no segmentation offload on {name}; Linux 4.18 or newer is needed")


def open_tap(name: str) -> int:
    """Open or create a TAP device without offloads, and return the descriptor."""
    try:
        descriptor = os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot open {DEVICE}: {exc.strerror}; load the kernel module tun, or give the "
            "router's container access to the device"
        ) from exc
    try:
        fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _FLAGS))
    except OSError as exc:
        os.close(descriptor)
        busy = "; another process has it open" if exc.errno == errno.EBUSY else ""
        raise EnvironmentFailure(f"cannot use the TAP device {name}: {exc.strerror}{busy}") from exc
    return descriptor
