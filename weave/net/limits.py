"""The limits and intervals of the datapath."""

from weave.ticks import ALIGNMENT_S, TICK_S

VXLAN_OVERHEAD_V4 = 50
"""Bytes that VXLAN adds to a packet of a container: Ethernet 14, IPv4 20, UDP 8, VXLAN 8."""
VXLAN_OVERHEAD_V6 = 70
UDP_OVERHEAD = 28
"""Bytes of the IPv4 and UDP headers. Over IPv6, the sleeve finds the largest datagram by probing."""
VXLAN_GRACE_S = 10.0
"""How long plain VXLAN to a new peer is used before probes have verified it. Four lost probes take about 6 s."""
VXLAN_PEERS_AT_FULL_PACE = 2
"""Above this number of peers, each peer is probed less often, so that a host sends one or two probes per second."""
VXLAN_SLOTS_S = (1.0, TICK_S, 2 * TICK_S, ALIGNMENT_S)
"""VXLAN probes are sent in batches, together with other periodic work (see `weave.clock`). A probe is sent early, at a
multiple of the longest slot that fits into its interval."""
DEFAULT_UNDERLAY_MTU = 1500
"""The underlay MTU to assume if no uplink is found."""
MIN_MTU = 576
"""IPv4 may not work with a lower MTU."""
MIN_MTU_V6 = 1280
"""The kernel disables IPv6 on a device with a lower MTU."""
MAX_PACKET = 65535
"""Size of the largest IP packet in bytes, even if a device has a larger MTU."""
MAX_MTU = MAX_PACKET - VXLAN_OVERHEAD_V4
MTU_RAISE_S = 300.0
"""The MTU is raised after no host has needed the lower MTU for this long. A reboot takes less time."""

DEVICE_ROUNDS = 4
"""Maximum number of passes to create, configure and verify devices. The last pass is a retry, in case another program
changes a device concurrently."""
SLOW_PROGRAM_DEADLINE_S = 40.0
"""Timeout for external programs. `firewall-cmd` takes 0.25 s of CPU time, and `podman` 0.2 s per container."""
UNDERLAY_CACHE_S = 5.0
"""How long the underlay addresses are cached. Every gossip update needs them."""
ATTACH_DEBOUNCE_S = 0.02
"""Debounce for the neighbour entries of new containers. Until the entries exist, the containers answer ARP
themselves."""
LOCAL_ROUTE_POLL_S = 0.005
"""Polling interval for the local route of a new IPv6 address, which the kernel adds asynchronously."""
LOCAL_ROUTE_DEADLINE_S = 2.0
"""How long `attach` and `expose` wait for that route. After that, NDP retransmissions cover the delay."""
NOTIFICATION_DELAY_S = 0.05
"""Delay before rtnetlink notifications are read. Most are caused by the router's own changes, which should finish
first."""
NOTIFICATION_BUFFER_BYTES = 1 << 20
"""Holds the notifications of the router's own changes for about 300 endpoints. An overflow costs a resync of the FDB.
The default `net.core.rmem_max` of Linux 6.1 would allow only a fifth of this size."""
NOTIFICATION_BATCH = 32
"""Notifications to read before yielding to other tasks (about 1 ms)."""
DRIFT_DEBOUNCE_S = 0.2
"""Debounce for repairs. A program that removes one object usually removes more, and one pass then restores them all."""
LEGACY_INTERVAL_S = 2.0
"""Polling interval for iptables-legacy, on a host that uses it. One poll per second took 0.05% of a core."""
MEMBERSHIP_DEBOUNCE_S = 0.01
"""Debounce for multicast membership, because a process usually joins all its groups at once."""
MEMBERSHIP_TIMEOUT_CS = 40000
"""The bridge's membership timeout, in centiseconds. The default of 260 s is too close to the 255 s after which a bridge
takes over from a silent querier."""
STARTUP_QUERIES_CS = 300
"""The interval between the first two queries of a new bridge, in centiseconds. At the first query, the bridge has no
IPv6 address yet."""
MAX_ANNOUNCED_GROUPS = 1024
"""Maximum number of multicast groups that a host announces. A host with more gets the packets of all groups."""
PROGRAM_SLICE = 256
"""Number of FDB changes to apply before yielding to other tasks (about 3 ms)."""
COMPARE_BATCH = 256
"""Number of entries to compare with the desired state before yielding to other tasks (about 1 ms)."""
RESYNC_INTERVAL_S = 600.0
"""Interval of the full resync of forwarding entries. The kernel reports every foreign change, so the resync only guards
against bugs. With 6,000 containers, it takes a tenth of a second."""
DEVICE_RESYNC_INTERVAL_S = 300.0
"""Interval of the resync of devices and addresses while the kernel reports no change. It only guards against bugs."""
KERNEL_JOBS = 4
"""Maximum number of concurrent veth operations, and so of attaches (1 ms each) in one pass of the event loop. The
kernel serialises most of the work; the rest waits for RCU."""

MAX_CONTAINER_CHARACTERS = 200
"""Container id, a space and the interface name must fit into the 255 bytes of an interface alias (ifalias)."""
MAX_INTERFACE_CHARACTERS = 15

NEIGHBOUR_REACHABLE_S = 5
"""Containers revalidate a neighbour entry after seconds instead of minutes, in case the address has moved to another
host. Weave Net used the same value."""
NEIGHBOUR_FIRST_PROBE_S = 2
NEIGHBOUR_UNICAST_PROBES = 1
