"""A few real mesh services in one process, on loopback ports that the kernel chose."""

import random
import secrets
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from ipaddress import ip_address

import trio

from weave.mesh.core import MeshCore
from weave.mesh.gossip.rows import Tables
from weave.mesh.handshake.password import OPEN_PSK
from weave.mesh.keys.gate import AdmissionPolicy
from weave.mesh.keys.identity import Identity, KeyVerifier
from weave.mesh.peers import LocalPeer, MeshConfig
from weave.mesh.service import MeshService, MeshServiceConfig

_issued_ports: set[int] = set()


def free_port() -> int:
    """Return a free port, and never the same port twice: a service binds its port only when it starts."""
    while True:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port = int(probe.getsockname()[1])
        if port not in _issued_ports:
            _issued_ports.add(port)
            return port


def make_service(
    nickname: str,
    *,
    psk: bytes = OPEN_PSK,
    seed: bytes | None = None,
    port: int | None = None,
    gate: AdmissionPolicy | None = None,
    config: MeshConfig | None = None,
    restored: Tables | None = None,
    **dependencies,
) -> MeshService:
    identity, uid = Identity.from_seed(seed or secrets.token_bytes(32)), secrets.randbits(63)
    port = port or free_port()
    core = MeshCore(
        local_peer=LocalPeer(
            name=identity.public.name,
            identity=identity.public.encode(),
            nickname=nickname,
            uid=uid,
            incarnation=1,
            control_port=port,
            addresses=("127.0.0.1",),
        ),
        signer=identity,
        verifier=KeyVerifier(),
        config=config or MeshConfig(default_port=port),
        restored=restored,
        rng=random.SystemRandom(),
        now=trio.current_time(),
    )
    return MeshService(
        identity,
        core,
        MeshServiceConfig(
            listen=ip_address("127.0.0.1"), port=port, psks=(psk,), nickname=nickname, uid=uid, trusted_subnets=()
        ),
        gate,
        **dependencies,
    )


def address_of(service: MeshService) -> str:
    return f"127.0.0.1:{service._config.port}"


@asynccontextmanager
async def running(*services: MeshService) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for service in services:
            await nursery.start(service.run)
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def linked() -> AsyncIterator[tuple[MeshService, MeshService]]:
    """Run two services, `a` and `b`, that are connected."""
    a, b = make_service("a"), make_service("b")
    async with running(a, b):
        b.connect([address_of(a)])
        await until(lambda: connected_to(a) == {"b"} and connected_to(b) == {"a"})
        yield a, b


async def until(holds: Callable[[], object], deadline_s: float = 10.0) -> None:
    with trio.fail_after(deadline_s):
        while not holds():  # noqa: ASYNC110 - what is waited for has no event of its own
            await trio.sleep(0.01)


def connected_to(service: MeshService) -> set[str]:
    return {view.nickname for view in service.core.connections() if view.established}
