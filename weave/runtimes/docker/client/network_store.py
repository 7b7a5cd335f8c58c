"""Read from Docker's database which subnets and gateways a user has requested for a network.

The API lists a subnet that Docker has chosen exactly like a requested subnet with a gateway, and Docker 29 adds a
gateway to every subnet. Only libnetwork's record of the network has the request.

The database is a BoltDB file that dockerd keeps locked. A record follows its key: an index of 8 bytes, then JSON. A
freed page may have an older copy of the record, but the request in a record never changes.
"""

import json
import re
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.text_files import read_file

DATABASE = "network/files/local-kv.db"
MAX_DATABASE_BYTES = 64 << 20
MAX_RECORD_BYTES = 1 << 18


def read_requested_gateways(data_root: Path, network_id: str) -> dict[str, str]:
    """Return the requested subnets, each with its requested gateway or ""; raise `EnvironmentFailure`."""
    path = data_root / DATABASE
    try:
        return _parse_requested_gateways(read_file(path, MAX_DATABASE_BYTES), network_id)
    except (OSError, LookupError, TypeError, ValueError, AttributeError, RecursionError) as exc:
        raise EnvironmentFailure(f"cannot read the network {network_id[:12]} in {path}: {exc}") from exc


def _parse_requested_gateways(database: bytes, network_id: str) -> dict[str, str]:
    key = re.escape(f"docker/network/v1.0/network/{network_id}/".encode())
    match = re.search(key + rb'.{8}(?=\{")', database, re.DOTALL)
    if match is None:
        raise LookupError("the database has no such record")
    text = database[match.end() : match.end() + MAX_RECORD_BYTES].decode(errors="replace")
    record, _ = json.JSONDecoder().raw_decode(text)
    pools = [pool for name in ("ipamV4Config", "ipamV6Config") for pool in json.loads(record.get(name, "[]"))]
    return {pool["PreferredPool"]: pool.get("Gateway", "") for pool in pools if pool.get("PreferredPool")}
