"""Wrap `reply_cache.c`, a cache of encoded replies that answers repeated DNS queries in C.

The library is missing where weave was installed without a C compiler. `Responder` then keeps the replies itself: the
answers are the same, but take longer.
"""

import ctypes
import mmap
from collections import Counter
from collections.abc import Sequence
from functools import cache
from itertools import accumulate
from math import inf
from pathlib import Path

from weave.dns.limits import EDNS_UDP_BYTES, MAX_CACHED_QUERY_BYTES, UDP_BURST
from weave.model.addresses import IPNetwork

LIBRARY = Path(__file__).with_name("libreplycache.so")
KINDS = 64
NETWORKS = 64
_IPV4_PREFIX = bytes(10) + b"\xff\xff"

type Kind = tuple[str, str]
"""The requested type and the response code, for the counters."""
FORWARDED: Kind = ("forwarded", "")
"""The counter key for all cached upstream replies."""


class _TableHeader(ctypes.Structure):
    """The leading fields of `struct table` in `reply_cache.c`."""

    _fields_ = [
        ("hits", ctypes.c_uint64 * KINDS),
        ("lost", ctypes.c_uint32),
        ("other_count", ctypes.c_uint32),
        ("others", ctypes.c_uint32 * UDP_BURST),
    ]


class NativeReplyCache:
    """The native cache of encoded DNS replies. The whole cache is flushed when it is full."""

    @classmethod
    def create(cls) -> NativeReplyCache | None:
        """Create an empty C cache of DNS replies; return None if the C library is missing."""
        library = _load_library()
        return None if library is None else cls(library)

    def __init__(self, library: ctypes.CDLL) -> None:
        self.library = library
        # An anonymous mapping uses memory only for pages that were written.
        self._table_memory = mmap.mmap(-1, ctypes.c_uint32.in_dll(library, "table_bytes").value)
        self._table_header = _TableHeader.from_buffer(self._table_memory)
        self.table_pointer = ctypes.addressof(self._table_header)
        self._hit_index_by_qtype_and_rcode: dict[Kind, int] = {}

    @property
    def hits(self) -> Counter[Kind]:
        """Return the number of cache hits, by query type and response code."""
        return Counter(
            {kind: self._table_header.hits[index] for kind, index in self._hit_index_by_qtype_and_rcode.items()}
        )

    def set_client_acl(self, networks: Sequence[IPNetwork]) -> None:
        """Set the client ACL of the C reply cache.

        The ACL holds at most `NETWORKS` subnets. Clients in the remaining subnets are served in Python.
        """
        masked = [_address_and_mask(network) for network in networks[:NETWORKS]]
        self.library.set_client_acl(self.table_pointer, b"".join(masked), len(masked))

    def put(
        self, query: bytes, name_bytes: int, replies: Sequence[bytes], kind: Kind, *, expires_at: float = inf
    ) -> None:
        """Cache the encoded replies to a query. The cache serves them round-robin."""
        if len(query) > MAX_CACHED_QUERY_BYTES or max(map(len, replies)) > EDNS_UDP_BYTES:
            return  # the library does not check this
        index = self._hit_index_by_qtype_and_rcode.setdefault(kind, len(self._hit_index_by_qtype_and_rcode))
        ends = (ctypes.c_uint16 * len(replies))(*accumulate(map(len, replies)))
        self.library.put_replies(
            self.table_pointer, query, len(query), name_bytes, b"".join(replies), ends, len(replies), index, expires_at
        )

    def flush(self) -> None:
        """Flush the cache of encoded DNS replies."""
        self.library.flush_cache(self.table_pointer)

    def serve(self, descriptor: int, queries_pointer: int, replies_pointer: int, now: float) -> tuple[int, list[int]]:
        """Receive batches of queries and answer them from the cache; stop at the first batch with a cache miss.

        Return the number of queries in the last batch, and the indexes of its cache misses. The number is 0 if no
        queries remain, and -1 after an error (see `ctypes.get_errno()`). The replies to that batch's cache hits are
        left in the buffer at `replies_pointer`, and the caller must send them.
        """
        count = self.library.serve_queries(self.table_pointer, descriptor, queries_pointer, replies_pointer, now)
        return count, self._table_header.others[: self._table_header.other_count] if count > 0 else []

    def take_send_failure_count(self) -> int:
        """Return how many replies could not be sent since the last call."""
        lost = self._table_header.lost
        self._table_header.lost = 0
        return int(lost)


def _address_and_mask(network: IPNetwork) -> bytes:
    """Return an address and its mask, 16 bytes each. IPv4 addresses are written as ::ffff:a.b.c.d."""
    address = network.network_address.packed
    mask = network.netmask.packed
    return address + mask if network.version == 6 else _IPV4_PREFIX + address + b"\xff" * 12 + mask


@cache
def _load_library() -> ctypes.CDLL | None:
    pointer = ctypes.c_void_p
    number = ctypes.c_uint32
    data = ctypes.c_char_p
    try:
        library = ctypes.CDLL(str(LIBRARY), use_errno=True)
        for name, result, *arguments in (
            ("set_client_acl", None, pointer, data, number),
            ("flush_cache", None, pointer),
            ("put_replies", None, pointer, data, number, number, data, pointer, number, number, ctypes.c_double),
            ("serve_queries", ctypes.c_int, pointer, ctypes.c_int, pointer, pointer, ctypes.c_double),
        ):
            function = getattr(library, name)
            function.restype = result
            function.argtypes = arguments
    except OSError, AttributeError:  # missing, or built from older sources
        return None
    return library
