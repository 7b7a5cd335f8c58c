"""List the removed commands and options of Weave Net, each with its replacement. No I/O, and fast to import.

A script that was written for Weave Net has to fail at a removed command. Otherwise the script would continue, and
start containers outside the network.
"""

from collections.abc import Sequence

_ATTACH = "start the container with docker or podman, then attach it with `weave attach CONTAINER`"
_DRIVER = "or use Docker's network driver: `docker network create -d weave weave`, `docker run --network weave`"
_LAUNCH = "`weave launch` starts all components"
_NO_PROXY = f"there is no Docker API proxy; {_ATTACH}; {_DRIVER}"

COMMANDS = {
    "env": _NO_PROXY,
    "config": f"{_NO_PROXY}; to list the options of the service, run `weave config get`",
    "proxy-env": _NO_PROXY,
    "proxy-config": _NO_PROXY,
    "run": f"{_ATTACH}; {_DRIVER}",
    "start": f"{_ATTACH}; {_DRIVER}",
    "restart": f"restart the container with docker or podman, then run `weave attach CONTAINER` again; {_DRIVER}",
    "setup": "there are no images to pull: run `weave launch`, or `weave install` for a service",
    "setup-cni": "copy the CNI plugins by hand (docs/runtimes.md); on Kubernetes, the node agent installs them",
    "launch-router": "run `weave launch` with the same options",
    "launch-proxy": _NO_PROXY,
    "launch-plugin": f"{_LAUNCH}, including Docker's network driver",
    "launch-dns": f"{_LAUNCH}, including DNS",
    "stop-router": "run `weave stop`",
    "stop-proxy": "omit it: there is no proxy; `weave stop` stops the router",
    "stop-plugin": "omit it: `weave stop` stops the network driver too",
    "stop-dns": "omit it: `weave stop` stops DNS too",
    "create-bridge": "omit it: `weave launch` creates the bridge",
    "attach-bridge": "connect the bridges yourself: `ip link add LEFT type veth peer name RIGHT`, one end in each",
    "bridge-type": "omit it: there is one kind of bridge; `weave status links` shows the datapath",
    "docker-bridge-ip": "ask Docker: `docker network inspect bridge`",
    "scope": "the web page of `weave ui` shows hosts, containers and traffic",
}
"""Maps each removed command to its replacement."""

_PROXY_OPTION = "omit it: there is no Docker API proxy"
_AUTOMATIC = "omit it: the router detects this automatically"
OPTIONS = {
    "--no-restart": "omit it: nothing restarts a router from `weave launch`; `weave install` creates a "
    "service, which systemd restarts",
    "--init-peer-count": "write --ipalloc-init consensus=N",
    "--initpeercount": "write --ipalloc-init consensus=N",
    "--iprange": "write --ipalloc-range CIDR",
    "--ipsubnet": "write --ipalloc-default-subnet CIDR",
    "--name": "omit it: a peer's name is derived from its key; --nickname NAME sets the displayed name",
    "--resume": "omit it: peers that were added with `weave connect` are always stored",
    "--plugin": "use --docker auto or --docker off",
    "--plugin-v2": "use --docker auto or --docker off",
    "--plugin-v2-multicast": "omit it: multicast always works",
    "--plugin-socket": "use --docker SOCKET, the path of Docker's API socket",
    "--plugin-mesh-socket": "use --docker SOCKET, the path of Docker's API socket",
    "--docker-api": "use --docker SOCKET, the path of Docker's API socket",
    "--proxy": _PROXY_OPTION,
    "-H": _PROXY_OPTION,
    "--with-dns": f"{_PROXY_OPTION}; `weave dns args` prints the options that select weave DNS",
    "--without-dns": f"{_PROXY_OPTION}; --no-dns disables DNS",
    "--no-rewrite-hosts": _PROXY_OPTION,
    "--rewrite-inspect": _PROXY_OPTION,
    "--no-default-ipalloc": _PROXY_OPTION,
    "--hostname-from-label": f"{_PROXY_OPTION}; `weave attach --name NAME` registers a name",
    "--hostname-match": f"{_PROXY_OPTION}; `weave attach --name NAME` registers a name",
    "--hostname-replacement": f"{_PROXY_OPTION}; `weave attach --name NAME` registers a name",
    "--no-detect-tls": _PROXY_OPTION,
    "--tls": _PROXY_OPTION,
    "--tlsverify": _PROXY_OPTION,
    "--tlscacert": _PROXY_OPTION,
    "--tlscert": _PROXY_OPTION,
    "--tlskey": _PROXY_OPTION,
    "--token": "omit it: there is no cloud service; `weave invite` lets a host join",
    "--peer-discovery-url": "omit it: there is no cloud service; give one peer, and the others are discovered",
    "--status-addr": "use --metrics-addr ADDRESS:PORT, which serves the status too",
    "--http-addr": "use --socket PATH: the control API listens on a unix socket",
    "--weave-bridge": "write --bridge NAME",
    "--docker-bridge": _AUTOMATIC,
    "--datapath": "omit it: there is no Open vSwitch",
    "--iface": "omit it: the router creates its bridge",
    "--no-fastdp": "write --no-vxlan",
    "--no-bridged-fastdp": "write --no-vxlan",
    "--dns-listen-address": "omit it: DNS listens on the bridge; --dns-address ADDRESS adds an address",
    "--dns-effective-listen-address": "omit it: DNS listens on the bridge",
    "--dns-fallback-timeout": _AUTOMATIC,
    "--db-prefix": "use --state-dir DIR",
    "--host-root": _AUTOMATIC,
    "--proc-path": _AUTOMATIC,
    "--awsvpc": "omit it: weave works in a VPC without changing the VPC's routes",
    "--bufsz": _AUTOMATIC,
    "--min-protocol-version": _AUTOMATIC,
    "--pkt-debug": "use --log-level debug, or `weave check FROM TO`",
    "--profile": "omit it; --log-level debug shows more",
    "--print-peer-name": "run `weave report -f Router.Name`",
    "--local": "omit it: `weave` is not a container",
}
"""Maps each removed option of Weave Net's router, proxy, plugin and script to its replacement."""

_OUTPUT_FOR_SHELL: dict[tuple[str, ...], str] = {
    ("env",): '[ "${-#*i}" != "$-" ] || exit 1; false',  # eval $(weave env): ends a script, not an interactive shell
    ("config",): "--weave-has-no-proxy",  # docker $(weave config) run: docker refuses an option that it does not know
}
"""Output that makes the calling script fail. Otherwise the script would start containers outside the network."""


def removed_command_shell_output(arguments: Sequence[str]) -> str:
    """Return the text that a removed command prints on standard output; empty for most commands.

    The text makes `eval $(weave env)` and `docker $(weave config)` fail, because both ignore weave's exit status.
    """
    return _OUTPUT_FOR_SHELL.get(tuple(arguments), "")


def removed_command_message(arguments: Sequence[str], *, is_terminal: bool) -> str | None:
    """Return the error message for a removed command; None if the arguments are not such a command.

    Two names have a new meaning. Only `$(weave config)` and `weave restart CONTAINER` are Weave Net's commands.
    """
    name, *rest = arguments
    if name == "config" and (rest or is_terminal):
        return None
    if name == "restart" and all(argument.startswith("-") for argument in rest):
        return None
    advice = COMMANDS.get(name)
    usage = "restart CONTAINER" if name == "restart" else name
    return None if advice is None else f"`weave {usage}` of Weave Net was removed: {advice}"


def removed_option_message(arguments: Sequence[str], known: Sequence[str]) -> str | None:
    """Return an error message for the first outdated Weave Net option in `arguments`; None if there is none.

    An option is outdated if it no longer exists, or if it is in `known` but was typed with a single dash. The message
    omits the option's value, which may be a password.
    """
    for word in arguments:
        option = word.partition("=")[0]
        double = f"-{option}" if option.startswith("-") and not option.startswith("--") else option
        for name in (option, double):
            if name in OPTIONS:
                return f"{option} of Weave Net was removed: {OPTIONS[name]}"
        if double != option and double in known:
            return f"{option} needs two dashes: {double}"
    return None
