"""The codes for IP allocation."""

from weave.api.diagnosis.findings import Failure, Risk

IPAM_CONFLICT = Failure(
    "ipam-conflict",
    "addresses",
    "{conflict}",
    remedy="resolve the conflict as the message says, and confirm with `weave status ipam`",
    meaning="two rings, ranges or containers conflict",
)
ADDRESS_LOST = Failure(
    "address-lost",
    "addresses",
    "the container {container} has lost {address}: this host assigned the IP before it had the state of the "
    "network, where {user} has it",
    remedy="restart the container, or attach it again",
)
ADDRESS_DUPLICATE = Failure(
    "address-duplicate",
    "addresses",
    "{address} is assigned both to {owner} and to {user}",
    remedy="give one of them another IP: recreate the container, or remove the service and add it again",
)
IPAM_OWNERS_UNREACHABLE = Failure(
    "ipam-owners-unreachable",
    "addresses",
    "the free addresses of {range} belong to unreachable hosts ({hosts})",
    remedy="start their routers; if the hosts were removed permanently, run",
    fix_command="weave rmpeer {hosts}",
)
SUBNET_OWNERS_UNREACHABLE = Failure(
    "subnet-owners-unreachable",
    "addresses",
    "a container cannot get {addresses}, because that address space belongs to unreachable hosts ({hosts})",
    remedy="start their routers, or give a new network no subnet, so that weave chooses one; if the hosts were removed "
    "permanently, run",
    fix_command="weave rmpeer {hosts}",
)
IPAM_REQUEST_UNANSWERED = Risk(
    "ipam-request-unanswered",
    "addresses",
    "this host has requested address space from {awaited}, and has no answer yet",
    remedy="if this lasts, read the router's log on {awaited}",
)
IPAM_SUBNET_FULL = Failure(
    "ipam-subnet-full",
    "addresses",
    "{subnet} is full: {wait} for an address",
    remedy="detach unused containers, or {larger}",
)
IPAM_AWAITING_NETWORK = Failure(
    "ipam-awaiting-network",
    "addresses",
    "this host was rebuilt or has lost its state file, and waits for its peers before it allocates from {range}",
    remedy="start the other hosts, or run `weave connect HOST`; if this host is really alone, restart its router with "
    "`--ipalloc-init consensus=1` and without `--rejoin`",
    router_option="--ipalloc-init",
)
IPAM_ONLY_OBSERVERS = Failure(
    "ipam-only-observers",
    "addresses",
    "the range {range} is not initialised, because all reachable routers are observers",
    remedy="start one router without `--ipalloc-init observer`",
    router_option="--ipalloc-init",
)
IPAM_NO_QUORUM = Failure(
    "ipam-no-quorum",
    "addresses",
    "the range {range} is not initialised, because consensus needs {quorum} routers and has only {known_nodes}",
    remedy="start more routers, or lower `--ipalloc-init consensus=N`",
    router_option="--ipalloc-init",
)
