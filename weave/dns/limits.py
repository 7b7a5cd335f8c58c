"""All limits, intervals and sizes of the DNS server, each with its unit and rationale."""

from weave.ticks import TICK_S

# --- names and messages -----------------------------------------------------------------------------------------
MAX_LABEL_BYTES = 63
"""The maximum length of a DNS label (RFC 1035, section 2.3.4)."""
MAX_NAME_BYTES = 255
"""The maximum length of a name in wire format, including length bytes and the root (RFC 1035, section 2.3.4)."""
MAX_CONTAINER_ID = 128
"""The maximum length of a container id; Docker's ids have 64 characters."""
PLAIN_UDP_BYTES = 512
"""The largest UDP reply to a client that sends no EDNS record (RFC 1035)."""
EDNS_UDP_BYTES = 1232
"""The advertised EDNS buffer size and the largest UDP reply. This size avoids fragmentation (DNS flag day 2020)."""
MAX_TCP_BYTES = 65535
"""The maximum size of a DNS message over TCP, set by the two-byte length prefix."""
MAX_QUERY_BYTES = 4096
"""The maximum size of a query: enough for one name and a few EDNS options. Longer queries are rejected unparsed."""
MAX_ADDITIONAL_RECORDS = 4
"""The maximum number of additional records in a query: enough for OPT, and TSIG or SIG(0)."""

# --- reply cache ------------------------------------------------------------------------------------------------
MAX_REPLY_CACHE_ENTRIES = 4096
"""The size of the reply cache. A client that randomizes the case of names fills it without benefit."""
MAX_REPLY_CACHE_BYTES = 4 << 20
"""The maximum total size of cached replies, in all rotations. With keys and overhead the cache uses at most 8 MB."""
MAX_TABLE_BYTES = 8388608
"""The size of the native reply cache, including questions and overhead: about 40,000 questions."""
MAX_CACHED_QUERY_BYTES = 300
"""The maximum size of a query used as a cache key: a name of full length and a plain OPT record."""
MAX_ROTATIONS = 8
"""The maximum number of round-robin rotations per answer. Further addresses are included but never listed first."""
MAX_CONTAINER_ROTATIONS = 256
"""The same limit for Docker and Podman containers, which balance load by DNS: a /24 of replicas."""
MAX_KNOWN_CLIENTS = 16384
"""The size of the cache of allowed client addresses, which reduces the ACL check to one lookup."""

# --- the server -------------------------------------------------------------------------------------------------
UDP_BURST = 64
"""The maximum number of datagrams per batch. The server yields after a batch with a cache miss: about 2 ms."""
MAX_QUICK_BURSTS = 4
"""The maximum number of batches answered from the cache before yielding to other tasks: about 2 ms."""
UDP_QUEUE_BYTES = 1 << 20
"""The UDP receive buffer size: queues about 2,700 queries while the router is busy. A client retries a dropped
query only after 5 s."""
MAX_FORWARDED = 512
"""The maximum number of forwarded queries in flight. Further queries get SERVFAIL immediately."""
MAX_TCP_CONNECTIONS = 128
"""The maximum number of open TCP connections. Further connections are closed immediately."""
MAX_TCP_PIPELINED = 32
"""The maximum number of forwarded queries in flight per TCP connection. At the limit, reading pauses."""
TCP_IDLE_S = 10.0
"""A TCP connection without a query for this long is closed (RFC 7766 recommends a timeout of seconds)."""
TCP_SEND_S = 5.0
"""A TCP client that does not read its reply within this time is disconnected."""
BIND_RETRY_S = 0.5
"""The initial backoff after a bind failure; a new IPv6 address stays tentative for about this long."""
BIND_RETRY_MAX_S = 15.0
"""The maximum backoff between bind attempts."""
PROBLEM_AFTER_TRIES = 3
"""The number of bind failures before a problem is reported. A few failures are common while the bridge starts."""

# --- the DNS process, which answers the intercepted queries of containers ---------------------------------------
MAX_QUEUED_QUERIES = 4096
"""The length of a container's queue: the A and AAAA queries of 2,000 workers. Further queries are dropped."""
QUEUE_BUFFER_BYTES = 2 << 20
"""The receive buffer of a queue's socket. The kernel doubles it, and charges about 1 KiB per query."""
QUEUE_BURST = 16
"""The maximum number of a container's intercepted queries that are answered before another container has its turn."""
QUEUE_DATAGRAM_BYTES = 4096
"""The size of a netlink datagram with one intercepted packet and its attributes, or with one error."""
PROCESS_CHECK_INTERVAL_S = TICK_S
"""The interval at which the router requests the process's status, with its counters."""
PROCESS_REPLY_TIMEOUT_S = 5.0
"""The router replaces a process that does not respond within this time. A process needs 1 s for 10,000 new names."""
PROCESS_START_TIMEOUT_S = 20.0
"""The time for the process's start on an overloaded host. It usually takes 0.2 s."""
PEER_STATE_TIMEOUT_S = 60.0
"""A router without its peers' state keeps the previous router's records this long. Peers keep its records as long."""
ORPHAN_LIFETIME_S = 1800.0
"""The process exits after this time without a router, as the sleeve does, because its records become outdated."""
MARKER_POLL_S = 0.2
"""The interval at which a process without a router checks its marker files and its containers."""

# --- the names that containers resolve, for their flows -----------------------------------------------------------
MAX_RESOLVED_IPS = 1024
"""The number of IPs whose names are kept for each container: usually 0.2 MB, and at most 1.5 MB."""
MAX_PARSED_REPLIES = 128
"""The size of the cache of parsed replies. Most containers repeat a few queries."""
REPLY_LOG_CPU_SHARE = 0.05
"""The fraction of a core that the DNS process spends on the replies of one container: about 1,000 new replies/s."""
REPLY_LOG_BURST_S = 0.25
"""The CPU time that the replies of a container may take at once, as when the container starts."""
MAX_STATUS_NAME_BYTES = 50_000
"""The size of the names in one status, which must fit into the send buffer of a unix socket."""
NAME_FETCH_TIMEOUT_S = 0.5
"""How long a flow query waits for the latest names. The DNS process usually replies within a millisecond."""

# --- upstream ---------------------------------------------------------------------------------------------------
SECOND_TRY_AFTER_S = 0.8
"""If a server has not answered after this time, the next server is queried too."""
UPSTREAM_DEADLINE_S = 4.5
"""The total timeout of a forwarded query; just below the 5 s retry interval of common stub resolvers."""
PENALTY_S = 10.0
"""A server that failed is queried last for this long."""
RESOLV_CONF_INTERVAL_S = TICK_S
"""The interval between two checks of resolv.conf for changes. An idle router wakes up this often anyway."""
MAX_RESOLV_CONF_BYTES = 65536
"""The maximum size of a resolv.conf file."""
MAX_CACHED_REPLIES = 2048
"""The maximum number of cached upstream replies."""
MAX_CACHED_REPLY_BYTES = 4096
"""The maximum size of a cached upstream reply. With the entry limit, this bounds the cache to 8 MB."""
MAX_CACHED_S = 3600
"""The longest time that an upstream reply is cached, whatever its TTL."""
MAX_NEGATIVE_CACHED_S = 60
"""The maximum time that a negative reply is cached; short, because the name may be created soon."""
MAX_REPLY_RECORDS = 2048
"""The maximum number of records in an upstream reply. 64 KiB hold at most twice as many records of useful types."""

# --- names of Kubernetes services -------------------------------------------------------------------------------
MAX_SERVICE_RECORDS = 16384
"""The maximum number of records per service: a headless service with a few thousand pods. No reply holds more."""
MAX_ALIASES = 8
"""The longest chain of ExternalNames. A longer chain is most likely a loop."""
