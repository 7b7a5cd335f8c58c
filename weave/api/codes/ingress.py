"""The codes for the probes of published ports, and for the requests to sites."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Risk

PUBLISHED_PORT_DEAD = Failure(
    "published-port-dead",
    "published",
    "{target} does not work from {client}",
    remedy="check that the container listens on the target port, and that the host's firewall admits the client",
    basis=Basis.MEASURED,
)
PUBLISHED_PORT_REDIRECTED = Failure(
    "published-port-redirected",
    "published",
    "another program's NAT rule on {nickname} sends the connections for {target} to {actual}",
    remedy="find the rule with `nft list ruleset`, or publish another port",
    basis=Basis.MEASURED,
)
PUBLISHED_PORT_FILTERED = Risk(
    "published-port-filtered",
    "published",
    "the connections from {client} to {target} do not arrive at {nickname}, although both routers are connected",
    remedy="unless the port is reserved for other clients, open it in the provider's firewall or the security group",
    basis=Basis.MEASURED,
)
INGRESS_NOT_TESTED = Note(
    "ingress-not-tested",
    "probe",
    "not tested, because {reason}: {targets}",
    basis=Basis.NOT_TESTED,
    meaning="published ports or sites were not tested, or only from their own host",
)
SITE_PROXY_CLOSED = Failure(
    "site-proxy-closed",
    "sites",
    "external clients cannot connect to the proxy {proxy}: it publishes no port, and no service selects it",
    remedy="give the proxy `ports`, or run `weave service add` with --external-ip or --publish; if a tunnel connects "
    "to the proxy, add a service without these options",
    basis=Basis.INFERRED,
)
SITE_PORT_CLOSED = Failure(
    "site-port-closed",
    "sites",
    "the proxy {proxy} serves {name} only at its port {port}, which is not published",
    remedy="publish that port; if a tunnel connects to the port, add a service for it with `weave service add`",
    basis=Basis.MEASURED,
)
SITE_PROXY_UNRESPONSIVE = Failure(
    "site-proxy-unresponsive",
    "sites",
    "the proxy {proxy} does not answer {url}: {error}",
    remedy="read the proxy's log, and compare its entry points with its published ports",
    basis=Basis.MEASURED,
)
SITE_NOT_ROUTED = Failure(
    "site-not-routed",
    "sites",
    "the proxy {proxy} has no route for {url}: the status {status} comes from the proxy, not from the application",
    remedy="read the proxy's log; the router's middlewares must exist, and its entry point needs a published port",
    basis=Basis.MEASURED,
)
SITE_CONFIG_NOT_LOADED = Failure(
    "site-config-not-loaded",
    "sites",
    "the proxy {proxy} does not serve {url}, because it runs with an old configuration",
    remedy="read the proxy's log, and restart the proxy; it needs the option {option}",
    basis=Basis.MEASURED,
)
SITE_CERTIFICATE_MISSING = Failure(
    "site-certificate-missing",
    "sites",
    "the proxy {proxy} has no valid certificate for {url}: {error}",
    remedy="search the proxy's log for ACME errors, or give the proxy a valid certificate for this name",
    basis=Basis.MEASURED,
)
SITE_CERTIFICATE_EXPIRING = Risk(
    "site-certificate-expiring",
    "sites",
    "the certificate of the proxy {proxy} for {url} expires on {date}",
    remedy="search the proxy's log for ACME errors, or renew the certificate and reload the proxy",
    basis=Basis.MEASURED,
)
SITE_HTTPS_CLOSED = Failure(
    "site-https-closed",
    "sites",
    "{url} redirects to HTTPS, but the proxy {proxy} publishes no HTTPS port",
    remedy="publish the proxy's port 443, unless another proxy terminates TLS",
    basis=Basis.MEASURED,
)
SITE_GATEWAY_ERROR = Failure(
    "site-gateway-error",
    "sites",
    "{url} fails in the proxy {proxy} ({error}){direct}",
    remedy="read the proxy's log for a failing middleware, a wrong scheme or a rejected configuration",
    basis=Basis.MEASURED,
)
SITE_BACKEND_UNRESPONSIVE = Failure(
    "site-backend-unresponsive",
    "sites",
    "{url} fails between the proxy {proxy} and {backend}: {error}",
    remedy="check the port and the scheme in its labels",
    basis=Basis.MEASURED,
)
SITE_APPLICATION_ERROR = Failure(
    "site-application-error",
    "sites",
    "the application in {backend} answers the requests for {name} with {response}",
    basis=Basis.MEASURED,
)
