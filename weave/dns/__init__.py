"""Weave DNS: the DNS records of all peers, and a server that answers from these records or forwards upstream.

The exported classes are imported at their first use, so that importing the package is fast.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from weave.dns.entry import NameEntry, decode_name_entry, encode_name_entry
    from weave.dns.record_store import NameRecord, RecordStore
    from weave.dns.record_store import NameRecord as CatalogueEntry
    from weave.dns.record_store import RecordStore as Catalogue
    from weave.dns.server import DnsConfig, DnsServer

__all__ = [
    "Catalogue",
    "CatalogueEntry",
    "DnsConfig",
    "DnsServer",
    "NameEntry",
    "NameRecord",
    "RecordStore",
    "decode_name_entry",
    "encode_name_entry",
]

_HOMES = {
    **dict.fromkeys(("RecordStore", "NameRecord"), "record_store"),
    **dict.fromkeys(("DnsConfig", "DnsServer"), "server"),
    **dict.fromkeys(("NameEntry", "decode_name_entry", "encode_name_entry"), "entry"),
}
_RENAMED = {"Catalogue": "RecordStore", "CatalogueEntry": "NameRecord"}
"""Backward-compatible aliases, each mapped to its current name."""


def __getattr__(name: str) -> object:
    """Import an exported name from its module at its first use."""
    name = _RENAMED.get(name, name)
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)
