"""One container with labels, and its attachments."""

from weave.api.control import ContainerAttachment
from weave.api.traffic.services import LABEL
from weave.model.addresses import parse_ip_interface
from weave.runtimes.docker.containers.container import DockerContainer, parse_container

CONTAINER = "c0ffee" * 10


def labelled(label: str, container_id: str = CONTAINER) -> DockerContainer:
    """Return a container with the label `weave.service`."""
    return parse_container({"Id": container_id, "Labels": {LABEL: label}})


class FakeContainers:
    def attachments(self) -> list[ContainerAttachment]:
        return [
            ContainerAttachment(CONTAINER, name, "", (parse_ip_interface(address),), 1450)
            for name, address in (("ethwe0", "10.40.1.5/24"), ("ethwea0", "10.40.2.5/24"))
        ]
