"""Modules that many hosts do not need are imported inside the functions that use them."""

import ast
import hmac
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FILES = sorted(path for package in ("weave", "store") for path in (ROOT / package).rglob("*.py"))
UNUSED = (
    "dnslib",
    "pyroute2",
    "weave.traffic.bgp.controller",
    "weave.traffic.bgp.session",
    "weave.features.clusters.controller",
    "weave.diagnosis.findings",
    "weave.diagnosis.service",
    "weave.runtimes.docker.controller",
    "weave.runtimes.podman.controller",
    "weave.runtimes.published_ports.controller",
    "weave.features.policy.policy_rollback.controller",
    "weave.features.revocation.controller",
    "weave.net.crypt.cleanup",
    "weave.net.crypt.effects",
    "weave.net.crypt.key_messages",
    "weave.net.crypt.service",
    "weave.netlink.tunnels.wireguard",
    "weave.netlink.tunnels.xfrm",
)
"""Modules that a router imports only for a password, or when the host uses their feature."""
UNUSED_BY_DAEMONS = ("click", "prometheus_client", "rich", "urllib.request", "yaml")
OPENSSL = {"ssl", "_hashlib"} if find_spec("_sha2") else {"ssl"}


def late_imports(path: Path) -> Iterator[tuple[str, str]]:
    """Return module and name of each import inside a function."""
    for function in ast.walk(ast.parse(path.read_text())):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for node in ast.walk(function):
                if isinstance(node, ast.ImportFrom):
                    assert node.module
                    yield from ((node.module, alias.name) for alias in node.names)
                elif isinstance(node, ast.Import):
                    yield from ((alias.name, "") for alias in node.names)


@pytest.mark.parametrize("package", ["weave", "store"])
def test_every_late_import_finds_its_module_and_name(package: str) -> None:
    wanted = {found for path in FILES if path.is_relative_to(ROOT / package) for found in late_imports(path)}
    for module, name in sorted(wanted):
        found = import_module(module)
        if name and not hasattr(found, name):
            import_module(f"{module}.{name}")


def loaded_modules(code: str) -> set[str]:
    """Run the code in a new interpreter, and return its modules. The placeholder of `ssl` does not count."""
    is_placeholder = "lambda name, module: name == 'ssl' and 'SSLContext' not in vars(module)"
    report = "print(*(name for name, module in sys.modules.items() if module and not is_placeholder(name, module)))"
    script = f"import sys\n{code}\nis_placeholder = {is_placeholder}\n{report}"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    return set(done.stdout.splitlines()[-1].split())


def run_help(program: str) -> str:
    """Return code that runs the entry point of a program until it has parsed its options."""
    return (
        "import contextlib, weave.programs\nsys.argv[1:] = ['--help']\n"
        f"with contextlib.suppress(SystemExit): weave.programs.{program}()\n"
    )


def test_a_router_loads_only_what_every_host_needs() -> None:
    modules = loaded_modules("import weave.router.__main__, weave.router.router")
    assert {"trio", "json"} <= modules
    assert modules & {*UNUSED, *UNUSED_BY_DAEMONS, *OPENSSL} == set()


def test_the_agent_loads_only_what_every_node_needs() -> None:
    modules = loaded_modules(f"{run_help('kube')}import weave.kube.client, weave.kube.node.agent")
    assert modules & {*UNUSED_BY_DAEMONS, "cryptography", "starlette"} == set()
    assert modules & {"weave.kube.exports.controller", "weave.kube.loadbalancers.controller"} == set()


def test_the_policy_controller_loads_only_what_every_node_needs() -> None:
    modules = loaded_modules(f"{run_help('npc')}import weave.npc.status, weave.npc.source.kubernetes")
    assert modules & {*UNUSED_BY_DAEMONS, "cryptography", "difflib"} == set()


@pytest.mark.parametrize("program", ["npc", "sleeve"])
def test_a_daemon_starts_without_openssl(program: str) -> None:
    assert loaded_modules(run_help(program)) & OPENSSL == set()


@pytest.mark.parametrize("module", ["weave.net.sleeve.main", "weave.controllers.dns.dns_process_main"])
def test_a_child_process_of_the_router_starts_without_openssl(module: str) -> None:
    modules = loaded_modules(
        "import contextlib, runpy\nsys.argv[1:] = []\n"
        f"with contextlib.suppress(SystemExit, IndexError): runpy.run_module({module!r}, run_name='__main__')"
    )
    assert "hashlib" in modules
    assert modules & OPENSSL == set()


def test_a_router_loads_ssl_at_its_first_use() -> None:
    modules = loaded_modules(
        "import weave.router.__main__, weave.router.router\n"
        "from weave.traffic.services.backends.health_checks import tls_context\n"
        "tls_context()"
    )
    assert "ssl" in modules


def test_the_hashes_of_a_router_are_those_of_openssl() -> None:
    digests = [hmac.digest(b"key", b"text", name) for name in ("sha256", "blake2s")]
    loaded_modules(
        "import weave.router.__main__, hmac\n"
        f"assert [hmac.digest(b'key', b'text', name) for name in ('sha256', 'blake2s')] == {digests}"
    )
