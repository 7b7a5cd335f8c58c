"""The codes for name resolution."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Pass, Risk

HOSTS_FILE_CONFLICT = Risk(
    "hosts-file-conflict",
    "names",
    "/etc/hosts of {container} maps {name} to {conflicting}, but its address is {known}",
    remedy="unless that is intended, remove the entry for {entry} from that file",
    basis=Basis.INFERRED,
)
HOSTS_FILE_OK = Pass("hosts-file-ok", "names", "/etc/hosts of {container} maps {name} to {listed}")
DNS_DISABLED = Failure(
    "dns-disabled",
    "names",
    "DNS is disabled in /etc/nsswitch.conf of {container}",
    remedy="add `dns` to the `hosts:` line",
    basis=Basis.INFERRED,
)
DNS_NO_NAMESERVER = Risk(
    "dns-no-nameserver",
    "names",
    "the resolv.conf of {container} lists no nameserver",
    remedy="start the container with the options that `weave dns args` prints",
    basis=Basis.INFERRED,
)
DNS_FOREIGN_SERVER_DOWN = Failure(
    "dns-foreign-server-down",
    "names",
    "{container} cannot resolve {name}: its nameserver {server} does not respond ({failure}), and it is not "
    "weave DNS ({expected})",
    remedy="start the container with the options that `weave dns args` prints",
    basis=Basis.MEASURED,
)
DNS_HOST_UNREACHABLE = Failure(
    "dns-host-unreachable",
    "names",
    "{container} cannot resolve {name}: its host {lost} is unreachable, and weave DNS omits the records of "
    "unreachable hosts",
    remedy="start the router of {lost}, or restore its network",
    basis=Basis.MEASURED,
)
DNS_FOREIGN_SERVER = Failure(
    "dns-foreign-server",
    "names",
    "{container} cannot resolve {name}: its nameserver {servers} has no record for {queried}, and it is not "
    "weave DNS ({expected})",
    remedy="start the container with the options that `weave dns args` prints",
    basis=Basis.MEASURED,
)
DNS_NO_RECORD = Failure(
    "dns-no-record",
    "names",
    "{container} cannot resolve {name}: its nameserver {servers} has no record for {queried}",
    remedy="use the fully qualified name, or add its domain to `search` in resolv.conf",
    basis=Basis.MEASURED,
)
DNS_UPSTREAM_NO_RECORD = Failure(
    "dns-upstream-no-record",
    "names",
    "{container} cannot resolve {name}: the host's upstream DNS server {upstream} returns no address",
    remedy="check the name, whether it has only an IPv6 (AAAA) or only an IPv4 (A) address, "
    "and that server's block lists and DNS rebinding protection",
    basis=Basis.MEASURED,
)
DNS_SINKHOLE = Failure(
    "dns-sinkhole",
    "names",
    "{container} resolves {name} to {address}, so a DNS filter blocks the name",
    remedy="allow the name in the block lists of the upstream DNS server",
    basis=Basis.MEASURED,
)
DNS_QUERY_DENIED = Failure(
    "dns-query-denied",
    "names",
    "{container} cannot resolve {name}: {cause}",
    remedy="allow udp/53 and tcp/53 to the nameserver in the policy",
    basis=Basis.MEASURED,
    meaning="a name does not resolve, because network policy blocks DNS queries",
)
DNS_UPSTREAM_FAILED = Failure(
    "dns-upstream-failed",
    "names",
    "{container} cannot resolve {name}: the host's upstream DNS server {upstream} does not respond or has no "
    "such record",
    remedy="check the name, that server, and the host's route to it; to use another server, change the host's "
    "/etc/resolv.conf, or select another file with --resolv-conf",
    router_option="--resolv-conf",
    basis=Basis.MEASURED,
)
DNS_DOCKER_UPSTREAM_FAILED = Failure(
    "dns-docker-upstream-failed",
    "names",
    "{container} cannot resolve {name}: Docker's resolver gets no answer from {upstream} ({failure})",
    remedy="check that server and the route to it; to use another server, set `dns:` in Compose, or change the host's "
    "/etc/resolv.conf and restart the container",
    basis=Basis.MEASURED,
)
DNS_INTERCEPT_FAILED = Risk(
    "dns-intercept-failed",
    "names",
    "{container} cannot resolve its own name {name} ({failure}): weave does not answer its DNS queries",
    remedy="read the cause in the router's log, then restart the router",
    basis=Basis.MEASURED,
)
DNS_DENIED_BY_POLICY = Note(
    "dns-denied-by-policy",
    "names",
    "network policy allows no DNS for {containers}, so external names do not resolve there",
    remedy="unless that is intended, allow udp/53 and tcp/53 in an egress rule",
    basis=Basis.NOT_TESTED,
)
DNS_TCP_BLOCKED = Failure(
    "dns-tcp-blocked",
    "names",
    "{container} cannot resolve {name}: the answer is truncated over UDP, and the upstream DNS server {upstream} "
    "accepts no TCP connection",
    remedy="allow tcp/53 from the host to {upstream}",
    basis=Basis.MEASURED,
)
DNS_SERVER_UNROUTABLE = Failure(
    "dns-server-unroutable",
    "names",
    "{container} cannot resolve {name}: its nameserver {server} does not respond ({failure})",
    remedy="run `weave expose net:SUBNET` for the container's subnet, and use that address as its nameserver",
    basis=Basis.MEASURED,
)
DNS_SERVER_DOWN = Failure(
    "dns-server-down",
    "names",
    "{container} cannot resolve {name}: its nameserver {server} does not respond ({failure})",
    remedy="check that a DNS server listens on {server}, and whether a firewall rule, a tc filter or weave-npc drops "
    "udp/53",
    basis=Basis.MEASURED,
)
DNS_QUERY_REJECTED = Failure(
    "dns-query-rejected",
    "names",
    "{container} cannot resolve {name}: its nameserver {server} answers {rcode}",
    remedy="{remedy}",
    basis=Basis.MEASURED,
)
DNS_BLOCKED_IN_CONTAINER = Failure(
    "dns-blocked-in-container",
    "names",
    "{container} cannot resolve {name}: its own firewall drops the queries to {server}",
    remedy="allow udp/53 and tcp/53 to {server} in the firewall of {container}",
    basis=Basis.MEASURED,
)
RESOLV_CONF_CRLF = Risk(
    "resolv-conf-crlf",
    "names",
    "the resolv.conf of {container} has CRLF line endings, so programs that use glibc ignore its nameservers",
    remedy="convert the file to LF line endings",
    basis=Basis.INFERRED,
)
RESOLV_CONF_UNREADABLE = Risk(
    "resolv-conf-unreadable",
    "names",
    "only some users of {container} may read its resolv.conf, so the others cannot resolve names",
    remedy="run `chmod 644 /etc/resolv.conf` in {container}",
    basis=Basis.INFERRED,
)
DNS_SEARCH_SHADOWS_NAME = Risk(
    "dns-search-shadows-name",
    "names",
    "{container} resolves {name} through its search list as {expanded} ({address}), not as {name}. ({intended})",
    remedy="remove the wildcard record or the search domain, lower ndots, or end the name with a dot",
    basis=Basis.MEASURED,
)
DNS_SERVER_SLOW = Risk(
    "dns-server-slow",
    "names",
    "the DNS server {server} takes {seconds:.1f} s to respond to {container}",
    remedy="check that server, or use another",
    basis=Basis.MEASURED,
)
DNS_FIRST_SERVER_DOWN = Risk(
    "dns-first-server-down",
    "names",
    "the first nameserver of {container}, {dead}, fails ({failure}), so lookups fall back to {server}",
    remedy="remove it from the container's resolv.conf, or list {server} first",
    basis=Basis.MEASURED,
)
DNS_UPSTREAM_BLOCKED = Failure(
    "dns-upstream-blocked",
    "names",
    "the host's firewall blocks the upstream DNS server {upstream}: {cause}",
    remedy="allow this traffic",
    fix_command="{command}",
    evidence="{symptom}",
    basis=Basis.MEASURED,
)
DNS_UPSTREAM_DOWN = Failure(
    "dns-upstream-down",
    "names",
    "the upstream DNS server {dead} of {host} does not respond to a test query, so {effect}",
    remedy="unless the server answers only allowed domains, check that server and the host's route to it; to use "
    "another server, change /etc/resolv.conf, or select another file with --resolv-conf",
    evidence="weave DNS has forwarded client queries upstream, and a test query got no response",
    router_option="--resolv-conf",
    basis=Basis.MEASURED,
)
DNS_UPSTREAM_SLOW = Risk(
    "dns-upstream-slow",
    "names",
    "the upstream DNS server {server} of {host} takes {seconds:.1f} s to respond",
    remedy="correct the host's /etc/resolv.conf, or select another file with --resolv-conf",
    router_option="--resolv-conf",
    basis=Basis.MEASURED,
)
DNS_UPSTREAM_DROPS_QUERY = Risk(
    "dns-upstream-drops-query",
    "names",
    "the upstream DNS servers of {host} ({servers}) ignore a client's {kind} query for {name}, but answer other "
    "queries, so that client waits for a timeout",
    remedy="make the server answer such queries, at least with NXDOMAIN, or disable the lookup in the application",
    basis=Basis.MEASURED,
)
DNS_WRONG_ANSWER = Risk(
    "dns-wrong-answer",
    "names",
    "{container} resolves {name} to {conflicting} via {server}, but its address on the weave network is {known}",
    remedy="unless that is intended, remove the conflicting record, or use the fully qualified name",
    basis=Basis.MEASURED,
)
DNS_OTHER_PROJECT = Risk(
    "dns-other-project",
    "names",
    "{container} resolves {name} to {address}, a container of the Compose project {other} and not of {project}",
    remedy="if {project} has its own {name}, start it, or use a name that only one project has",
    basis=Basis.MEASURED,
)
DNS_OK = Pass("dns-ok", "names", "{container} resolves {name} to {addresses} via {server}")
DOMAIN_RULES_UNTRUSTED_DNS = Risk(
    "domain-rules-untrusted-dns",
    "policy",
    "{container} has domain name rules, but queries the nameserver {server} instead of weave DNS, so those "
    "rules allow nothing",
    remedy="start the container with the options that `weave dns args` prints",
    basis=Basis.INFERRED,
)
DNS_SERVER_ORDER = Failure(
    "dns-server-order",
    "names",
    "{container} cannot resolve {name}: its nameserver {first} answers that the name does not exist, so the resolver "
    "does not query {server}",
    remedy="remove {first} from the container's resolv.conf, or list {server} first and remove `options rotate`",
    basis=Basis.MEASURED,
)
DNS_UPSTREAM_REFUSES = Risk(
    "dns-upstream-refuses",
    "names",
    "the upstream DNS server {server} of {host} answers {rcode} for a public name",
    remedy="unless the network is isolated, allow recursion for this host on that server, or select another file with "
    "--resolv-conf",
    router_option="--resolv-conf",
    basis=Basis.MEASURED,
)
DNS_RECORD_STALE = Risk(
    "dns-record-stale",
    "names",
    "{name} resolves to {address}, which no container, host or service has",
    remedy="remove the record",
    fix_command="weave dns rm {owner} -h {name}",
    basis=Basis.INFERRED,
)
DNS_SERVER_TCP_DOWN = Failure(
    "dns-server-tcp-down",
    "names",
    "{container} cannot resolve {name}: the lookup needs TCP, and its nameserver {server} does not respond over TCP "
    "({failure})",
    remedy="allow tcp/53 in network policy, and in the firewalls of the container and its host",
    basis=Basis.MEASURED,
)
DNS_SERVERS_DISAGREE = Risk(
    "dns-servers-disagree",
    "names",
    "{container} may fail to resolve {name}: its nameserver {other} answers that the name does not exist, and musl "
    "(Alpine) uses the fastest answer",
    remedy="remove {other} from the container's resolv.conf",
    basis=Basis.MEASURED,
)
DNS_HOST_RESOLVER = Risk(
    "dns-host-resolver",
    "names",
    "programs on {host} cannot resolve {name}: the host's resolver returns no address",
    remedy="configure the host's resolver to forward the weave domain to the server that `weave dns args` prints, or "
    "connect to {address}",
    basis=Basis.MEASURED,
)
WEAVE_NET_DNS_UNREACHABLE = Risk(
    "weave-net-dns-unreachable",
    "names",
    "{container} has Weave Net's nameserver, the IP of docker0, where weave DNS answers only containers on docker0",
    remedy="recreate the container without `--dns`, or connect it to docker0",
    fix_command="docker network connect bridge {container}",
    basis=Basis.INFERRED,
)
