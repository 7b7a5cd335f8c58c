"""Take a host over from Weave Net, before the router reads or changes the datapath.

Weave Net's database stays, for a rollback. On a Kubernetes node, the agent removes the CNI files.
"""

from dataclasses import replace
from pathlib import Path

from store import Store
from weave.config.settings import Settings
from weave.defaults import DEFAULT_STATE_DIR
from weave.kube.node.cni.weave_net_cni import BIN_DIR, CONF_DIR, is_plugin_link, remove_cni_files
from weave.net.weave_net.detection import read_leftovers


async def take_over_from_weave_net(settings: Settings, store: Store) -> None:
    """Remove what Weave Net has left on this host; raise `LocalError` if Weave Net still runs."""
    if leftovers := await read_leftovers():
        from weave.net.weave_net.removal import remove_leftovers
        from weave.runtimes.docker.weave_net.record import read_record, write_record

        record = await read_record(store)  # an interrupted takeover has deleted some devices already
        names = record.deleted_devices.union(device.name for device in leftovers.devices)
        await write_record(store, replace(record, deleted_devices=names))
        await remove_leftovers(leftovers, keep_accept_rules=settings.no_host_firewall)
    # A lab's router has another state directory, and must not touch the machine's files. A configuration whose plugin
    # was replaced is in use by weave.
    if settings.state_dir == Path(DEFAULT_STATE_DIR) and is_plugin_link(BIN_DIR / "weave-net"):
        remove_cni_files(BIN_DIR, CONF_DIR)
