"""The texts of `weave help CODE` for the most frequent findings, each with its section of the manual."""

from collections.abc import Mapping

_CHECK = "troubleshooting.md#a-site-fails-or-a-container-restarts"
_CONNECTION = "troubleshooting.md#test-a-connection"
_NAMES = "troubleshooting.md#a-name-does-not-resolve"
_PEER = "troubleshooting.md#a-peer-does-not-connect"
_SITE = "sites.md#when-a-site-does-not-answer"
_TRAFFIC = "troubleshooting.md#traffic-is-slow-or-lost"

EXPLANATIONS: Mapping[str, tuple[str, str]] = {
    "connections-denied": (
        "Network policy has denied connections in the last five minutes. That is normal if you want those clients "
        "blocked. `weave flows --denied` lists each client, server and policy.",
        "policy.md#why-is-it-denied",
    ),
    "connections-unanswered": (
        "A process in a container retransmits SYNs, and network policy has not denied them. The server may be down, or "
        "a firewall may drop the packets. Run `weave check` with the container and that address to find the hop.",
        _CONNECTION,
    ),
    "connects-to-unassigned-ip": (
        "A container is connecting to an IP of weave's range that nothing has. It has probably cached the IP of a "
        "container that was recreated, as nginx does. Reload the client, or put a service before the server.",
        "compose.md#ip-addresses",
    ),
    "container-not-running": (
        "The container is stopped, has crashed, or is in a restart loop, so it has no IP and no name. If another "
        "container fails without it, the finding names that client too. Start the container, or read its log.",
        _CHECK,
    ),
    "dns-other-project": (
        "A short name such as `db` resolves to a container of another Compose project in the same network. The "
        "client's own server is probably stopped. Start that server, or use a name that only one project has.",
        "compose.md#names",
    ),
    "dns-server-down": (
        "A container's nameserver sends no response, so the container resolves no names. Check that the host's router "
        "runs, and that no firewall or network policy drops udp/53.",
        _NAMES,
    ),
    "firewall-drops": (
        "A rule of another program's firewall drops packets that weave or a container needs. The finding quotes the "
        "rule, and has a command that allows the traffic. Add the same to the firewall's permanent configuration.",
        "guide.md#firewalls",
    ),
    "firewall-drops-routed": (
        "The host's firewall drops packets that the host routes to or from containers, as for a published port or the "
        "internet. Run the finding's command, and add the same to the firewall's permanent configuration.",
        "guide.md#firewalls",
    ),
    "host-drained": (
        "`weave drain` has moved the VIPs and the service traffic away from this host. Its containers keep running. "
        "After the maintenance, run `weave drain --undo` on that host.",
        "guide.md#reboot-a-host",
    ),
    "link-no-reply": (
        "Two routers are connected by TCP, but their UDP tunnel gets no replies. Container traffic has no TCP "
        "fallback, so it is lost. Open udp/6783 on both hosts, and at the provider.",
        _TRAFFIC,
    ),
    "listener-missing": (
        "Packets reach the container, but no process listens on the port. The server may still be starting, or use "
        "another port. Specify the container's own port, and not the published one.",
        _CONNECTION,
    ),
    "mtu-black-hole": (
        "Small packets pass, but large packets are lost without an ICMP error, as behind PPPoE or a VPN. Requests work "
        "and downloads hang. Lower weave's MTU, or clamp the TCP MSS on the gateway.",
        "datapath.md#mtu",
    ),
    "peer-down": (
        "Neither the router nor the containers of a host answer, so the host is off or has lost its network. Its IPs "
        "stay reserved. Start the host, or remove it if it is lost for good.",
        "guide.md#remove-a-host",
    ),
    "peer-replaced": (
        "An unreachable peer has the nickname of a connected host, as after that host was rebuilt. The former peer "
        "still owns its IPs. Run the finding's `weave rmpeer`, unless the former peer is another machine.",
        "guide.md#rebuild-a-host",
    ),
    "peer-unreachable": (
        "The mesh has no path to the router of a known host. Its containers may still run, but their names stop "
        "resolving. Start that router, and open tcp/6783.",
        _PEER,
    ),
    "policy-denies": (
        "A network policy, or a label such as `weave.allow`, denies the connection. The finding names the policy and "
        "the direction. Allow the client there, and recreate the container if you have changed its label.",
        "policy.md#why-is-it-denied",
    ),
    "range-owner-unreachable": (
        "A host that owns a part of the IP range has not been reachable since this router started. No other host can "
        "allocate those IPs. Start the host, or remove it if it is lost for good.",
        "guide.md#remove-a-host",
    ),
    "router-unresponsive": (
        "A router still has its mesh connection, but has not answered the check, so its host was not tested. It may be "
        "overloaded, or have lost its network seconds ago. Check again, then read `weave logs` on that host.",
        "troubleshooting.md#the-router-does-not-run",
    ),
    "server-gone": (
        "A failing container has connected to a server in the last eight days, and no reachable host has that server "
        "now. It was removed, as by `docker compose down`, or its host is down. Start the server again.",
        _CHECK,
    ),
    "server-moved": (
        "A failing container has connected only to a former IP of its server. It has probably resolved the name once, "
        "as nginx does. Reload the client, or put a service before the server to keep the IP stable.",
        _CHECK,
    ),
    "service-down": (
        "All backends of a service fail their health checks, so the service refuses connections. `weave service ls` "
        "shows why each check fails. Repair the backends, or correct the service's port or health check.",
        "services.md#health-checks",
    ),
    "site-application-error": (
        "A backend of the site answers `GET /` with a server error. If one of its connections fails, another finding "
        "names that cause; otherwise read its log. Behind a login, a 500 without a cause is only a warning, because "
        "the check sends no credentials.",
        _CHECK,
    ),
    "site-backend-unresponsive": (
        "The proxy has a route for the site, but a backend sends no HTTP response. If one of the backend's connections "
        "fails, another finding names that cause. Otherwise check the port and the scheme in its labels.",
        _CHECK,
    ),
    "site-down": (
        "No container of the site is up, so visitors get no page. That is only a warning if you have stopped the "
        "containers, or if they are starting. `weave sites` shows the state of each container.",
        _SITE,
    ),
    "site-probe-failed": (
        "A proxy cannot open a TCP connection to a backend of the site. The finding ends with the cause, such as a "
        "closed port or a policy. The backend must listen on the port in its labels, and admit the proxy.",
        _SITE,
    ),
    "subnet-owners-unreachable": (
        "A container cannot start, because its subnet or its static IP belongs to a host that is unreachable. Start "
        "that host, or let weave choose the subnet.",
        "compose.md#while-a-host-is-off",
    ),
}
