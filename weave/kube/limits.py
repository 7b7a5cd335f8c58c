"""The limits and intervals of the Kubernetes integration."""

# Sizes

MAX_BODY_BYTES = 64 << 20
"""The size limit of a response body: a page of 500 objects of 128 KiB each. etcd limits an object to 1.5 MiB."""
MAX_LINE_BYTES = 8 << 20
"""The size limit of a watch event. JSON escaping can make an event several times the size of etcd's largest object."""
MAX_ERROR_BYTES = 64 << 10
"""The size limit of an error response, which contains only a short Status object."""
MAX_OBJECTS = 200_000
"""The maximum number of objects per kind; more than in the largest cluster that Kubernetes supports."""
PAGE_OBJECTS = 500
"""The page size of a list is the same as in client-go."""
MAX_CONNECTIONS = 100
"""The limit of connections to the API server. Each watch occupies a connection."""
MAX_IDLE_CONNECTIONS = 20

# Times

IDLE_CONNECTION_S = 5.0
"""An idle connection is not reused after this time, because a load balancer may have dropped its state."""
CONNECT_DEADLINE_S = 10.0
REQUEST_DEADLINE_S = 60.0
"""The timeout of one request. The API server's request timeout is 60 s."""
WATCH_S = (180.0, 360.0)
"""The duration of a watch is random, so that the nodes do not all reconnect together."""
WATCH_GRACE_S = 20.0
"""The client closes a watch that the server keeps open this long past its duration."""
KEEPALIVE_IDLE_S = 15
KEEPALIVE_INTERVAL_S = 5
KEEPALIVE_PROBES = 3
"""With these values, TCP keepalive detects a dead API server host within 30 s."""
FIRST_RETRY_S = 0.5
GROWTH = 2.0
MAX_RETRY_S = 30.0
MAX_UNREACHABLE_RETRY_S = 4.0
"""The backoff limit while the API server is unreachable. Attempts then cause no load, and detect recovery early."""
JITTER = (0.5, 1.0)
"""Each backoff delay is multiplied by a random factor in this range."""
DENIED_RETRY_S = 30.0
"""The delay after an RBAC denial, which an operator must fix; faster retries would flood the audit log."""
ABSENT_RETRY_S = 15.0
"""The poll interval for a kind whose CRD is not installed; short, so that installing the CRD takes effect soon."""
MAX_RETRY_AFTER_S = 300.0
"""A longer `Retry-After` is capped at this value."""
STABLE_WATCH_S = 5.0
"""A watch that lasts this long, or delivers an event, counts as a success and resets the backoff."""
MAX_STALE_PAGES = 2
"""After the continue token has expired this many times, the list is requested without pagination."""
MAX_PAGE_FAILURES = 5
"""After this many failures of one page, the list restarts, because the continue token may be invalid."""

# The agent

POLL_ROUTER_S = 2.0
POLL_ROUTER_READY_S = 10.0
POLL_RECORD_S = 30.0
"""Each agent polls the cluster record at this interval. The record changes when nodes join or leave."""
OFFLINE_START_S = 20.0
"""If the API server is unreachable for this long, a node that was already a member starts its router anyway."""
BOOTSTRAP_WAIT_S = 10.0
"""The bootstrap timeout of a new cluster, after which the pod range is divided among the registered nodes."""
MAX_SEED = 32
"""The maximum number of peers in the initial allocation; later peers request address space from them."""
LEASE_S = 120.0
"""Another agent takes over a claim that made no progress for this long. Reclaiming always takes less."""
CLAIM_VALID_S = 20.0
"""A claim expires after this time, so that a suspended process does not act on a stale claim."""
SETTLE_S = 30.0
"""The minimum router uptime before an address takeover; the router must first learn the IPAM ring by gossip."""
CLAIM_JITTER_S = 3.0
"""A random delay keeps the agents from all claiming a deleted node at once."""
EVENT_BURST = 10
EVENT_INTERVAL_S = 60.0
"""At most `EVENT_BURST` events with the same reason are created in this time."""
MAX_EVENT_MESSAGE = 1024
"""The maximum length of an event message that the API server accepts."""
MAX_TARGETS = 16
"""The router connects to all other nodes up to this number; above it, to the nodes at distances 1, 2, 4, ..."""
MAX_FURTHER_ADDRESSES = 64
"""The further addresses that are dialled per node, which keeps all targets below the router's limit of 4096."""
FURTHER_ADDRESSES_AFTER_S = 15.0
"""How long a node is unconnected before its further addresses are dialled; longer than the restart of its router."""
UNINSTALL_NODES_S = 180.0
"""An uninstall waits this long for the nodes. With the next deadline, it stays within Helm's default timeout."""
UNINSTALL_CLUSTER_S = 90.0

# LoadBalancer services

MAX_ALLOCATORS = 3
"""Only this many nodes allocate external IPs; more would only add reads of the allocation record."""
ALLOCATOR_DELAY_S = 10.0
"""The second allocator waits this long and the third twice as long, so the first normally does all the work."""
REPEAT_EVENT_S = 900.0
"""A persistent problem is reported again at this interval, because the API server deletes events after an hour."""
UNANNOUNCED_S = 10.0
"""A service gets an event once its VIP has had no eligible node for this long; starting nodes need a few seconds."""
ENDPOINTS_DEBOUNCE_S = 0.1
"""The debounce of endpoint changes. It is short, because a terminated pod must stop receiving connections."""

# DNS

STUB_ZONE_S = 20.0
"""In a small cluster, each agent checks the CoreDNS configuration at this interval."""
STUB_ZONE_PER_NODE_S = 2.0
"""In a large cluster the interval grows by this much per node, which keeps the total request rate constant."""
CLEANUP_S = 8.0
"""The last agents remove the stub zone within this time; the pod's termination grace period is 15 s."""
REMOVAL_ATTEMPTS = 3
"""Stub zone removal is retried, because other agents may update the CoreDNS configuration concurrently."""
CLEANUP_TOKEN_S = 86400
"""The requested lifetime of the cleanup account's token."""
CLEANUP_RENEWAL_S = 1800.0
"""The API server may shorten the token's lifetime, but not below an hour."""
NAMES_RESYNC_S = 15.0
"""DNS names are resynced with the router at this interval, even if nothing changed."""
NAMES_DEBOUNCE_S = 0.3
"""The debounce of DNS name updates, because pods and services change in bursts."""
ROUTER_MESSAGE_BYTES = 48 * 1024
"""The size limit for the documents in one message; the router accepts 64 KiB."""
MEMBERS_DEBOUNCE_S = 0.5
"""Nodes that start together cause one update of the members file."""
DELETED_NODE_GRACE_S = 20.0
"""A deleted node stays a member for this time, so that a Node that is created again keeps its pods' addresses."""
