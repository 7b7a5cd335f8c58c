"""The entry point of `weave-kube`: options, logging, signals and exit status.

`weave-kube router` registers this node in the cluster, then execs `weave router`. `weave-kube agent` runs until it is
stopped. `weave-kube uninstall-node` and `weave-kube uninstall` clean up after weave's DaemonSet is deleted. The exit
status is 0 after a requested stop, 1 after a failure (with one line on standard error), and 2 after a usage error.
"""

import os
import random
import sys
from collections.abc import Mapping, Sequence
from functools import partial

import trio

from weave import __version__, logs
from weave.errors import LocalError
from weave.kube.node.files import read_file
from weave.kube.node.options import NodeOptions, parse_options
from weave.kube.node.sysctls import make_sysctls_writable
from weave.system.daemon import process

USER_AGENT = f"weave-kube/{__version__}"


def main(argv: Sequence[str] | None = None) -> None:
    """Run `weave-kube` with these arguments; never returns."""
    process.run_and_exit("weave-kube", partial(_parse_options_and_run, sys.argv[1:] if argv is None else argv))


def _parse_options_and_run(arguments: Sequence[str]) -> None:
    options = parse_options(arguments, os.environ)
    logs.configure(options.log_level, options.log_format)
    if options.command == "router":
        _exec_router(options)
    else:
        trio.run(_run_agent if options.command == "agent" else _uninstall, options, strict_exception_groups=True)


def _exec_router(options: NodeOptions) -> None:
    """Register this node and exec `weave router`; return only if a signal arrives first."""
    environment = router_environment(options, os.environ)
    make_sysctls_writable()
    seed = trio.run(_register_node, options, environment, strict_exception_groups=True)
    if seed:
        _block_new_pods(options)
        arguments = [
            sys.executable,
            "-P",
            "-m",
            "weave.router",
            *options.router_arguments(seed, accepts_second_password=has_second_password(options)),
        ]
        os.execve(sys.executable, arguments, environment)  # noqa: S606 - weave's own module


def router_environment(options: NodeOptions, environ: Mapping[str, str]) -> dict[str, str]:
    """Return the router's environment, with the password of the mounted Secret.

    The router's `--password-file` would strip whitespace. Routers that got the same Secret as a variable keep the
    whitespace, and would then have another key.
    """
    secret = None if options.secret_file is None else read_file(options.secret_file)
    if secret is None and options.requires_secret:
        raise LocalError("the Secret of encryption.existingSecret has no key `password`; add the key")
    if secret is None:
        return dict(environ)
    if b"\0" in secret:
        raise LocalError(f"the password in {options.secret_file} contains a NUL byte; use a password that is text")
    return {**environ, "WEAVE_PASSWORD": os.fsdecode(secret)}


def has_second_password(options: NodeOptions) -> bool:
    """Return whether the router is to accept a second mesh password, as during a password rotation."""
    return bool((read_file(options.second_password_file) or b"").strip())


def _block_new_pods(options: NodeOptions) -> None:
    """Remove weave's CNI configuration after boot, so that no pod starts before the policy controller is ready.

    The agent reinstalls the configuration later. If the policy controller's nftables table is already in the kernel,
    that table blocks new pods and the configuration stays. A configuration that an operator edited also stays; the
    router then rejects new pods (`--expect-npc`).
    """
    from weave.kube.node.cni.cni_install import CniPaths, remove_configuration
    from weave.nft.admission import has_policy_admission_table

    if options.expects_npc and not has_policy_admission_table():
        remove_configuration(CniPaths(options.cni_source, options.cni_bin, options.cni_conf))


async def _register_node(options: NodeOptions, environment: Mapping[str, str]) -> tuple[str, ...]:
    """Register this node in the cluster, and return the peers that seed the IPAM ring; empty after a stop signal."""
    from weave.kube.client import open_client
    from weave.kube.config import discover_config
    from weave.kube.node.record.registration import register_node

    seed: tuple[str, ...] = ()
    config = discover_config(os.environ, options.kubeconfig)
    async with open_client(config, USER_AGENT) as client, trio.open_nursery() as nursery:
        await nursery.start(process.handle_stop_signals, lambda _: nursery.cancel_scope.cancel())
        seed = await register_node(options, client, environment)
        nursery.cancel_scope.cancel()
    return seed


async def _run_agent(options: NodeOptions) -> None:
    from weave.kube.client import open_client
    from weave.kube.config import discover_config
    from weave.kube.node.agent import Agent

    config = discover_config(os.environ, options.kubeconfig)
    async with open_client(config, USER_AGENT) as client, trio.open_nursery() as nursery:
        await nursery.start(process.handle_stop_signals, lambda _: nursery.cancel_scope.cancel())
        await Agent(options, client, random.Random()).run()  # noqa: S311 - jitter


async def _uninstall(options: NodeOptions) -> None:
    from weave.kube.client import open_client
    from weave.kube.config import discover_config
    from weave.kube.node.uninstall import uninstall_cluster, uninstall_node

    async with open_client(discover_config(os.environ, options.kubeconfig), USER_AGENT) as client:
        await (uninstall_node if options.command == "uninstall-node" else uninstall_cluster)(options, client)
