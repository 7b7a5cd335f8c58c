"""A Compose project whose clients `web` and `proxy` probe `db` continuously, and log each result."""

from tests.lab.dockerd import Dockerd

PROBE = "while :; do busybox timeout 2 wget -qO/dev/null http://db/ && echo pass || echo fail; sleep 0.1; done"
SERVICE = {"image": "$IMAGE", "restart": "always", "stop_signal": "SIGKILL"}
PROJECT = {
    "services": {
        "db": {**SERVICE, "command": "serve db", "labels": {"app": "db"}},
        **{name: {**SERVICE, "command": ["sh", "-c", PROBE], "labels": {"app": name}} for name in ("web", "proxy")},
    },
    "networks": {"default": {"driver": "weave"}},
}


def probe_results(docker: Dockerd, client: str) -> list[str]:
    """Return `pass` or `fail` for each probe of a client of the project `shop`, also from before a restart."""
    return docker.run("logs", docker.service("shop", client)).split()
