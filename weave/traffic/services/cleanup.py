"""Remove weave's nftables tables from running containers during `weave reset`."""

import logging
from collections.abc import Sequence

from weave.api.control import ContainerAttachment
from weave.errors import WeaveError
from weave.logs import fields
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.netfilter.nftables import NOT_FOUND, delete_table, wrap_in_batch
from weave.nft.hooks import SERVICES, TableOwner, tables_owned_by
from weave.nft.presence import FAMILIES
from weave.traffic.services.namespaces import ServiceClient, attachments_to_clients, run_in_client_namespaces

log = logging.getLogger("weave.services")


async def remove_container_tables(attachments: Sequence[ContainerAttachment]) -> None:
    """Remove weave's nftables tables from these containers.

    Call this before deleting the containers' interfaces, which are needed to find the network namespaces.
    """
    for client, result in (await run_in_client_namespaces(attachments_to_clients(attachments), _remove_tables)).items():
        if isinstance(result, WeaveError):
            log.info(
                "cannot remove weave's nftables tables from a container",
                extra=fields(container=client.container, reason=result),
            )


def _remove_tables(_client: ServiceClient, netlink: Netlink) -> None:
    for table in (SERVICES, *tables_owned_by(TableOwner.CONTAINER)):
        try:
            netlink.transact(
                wrap_in_batch([delete_table(FAMILIES[table.family], table.name)]), f"remove the table {table}"
            )
        except NetlinkFailure as exc:
            if exc.code not in NOT_FOUND:
                raise
