"""The codes for sites. No message has the value of a label, which may be a secret."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Risk

SITE_LABEL_INVALID = Risk(
    "site-label-invalid",
    "sites",
    "the proxies ignore container {container}: {error}",
    remedy="correct the labels, and create the container again",
)
SITE_NOT_ALLOWED = Risk(
    "site-not-allowed",
    "sites",
    "the {name} of container {container} is ignored, because it {reason}",
    remedy="if you trust the container, run `weave sites allow {workload}`",
)
SITE_NAME_TAKEN = Risk(
    "site-name-taken",
    "sites",
    "container {container} does not get {name}, which belongs to the project {owner}",
    remedy="to serve both projects, run `weave sites share {name} {projects}`; to move the name, stop that project's "
    "containers and run `weave sites release {owner}`",
)
SITE_ENTRY_POINT_TAKEN = Risk(
    "site-entry-point-taken",
    "sites",
    "container {container} does not get the entry point {name}, because the project {owner} has it",
    remedy="use another entry point, or stop that project's containers and run `weave sites release {owner}`",
)
SITE_RULE_NARROWED = Risk(
    "site-rule-narrowed",
    "sites",
    "the {router} of container {container} does not get the requests for {name} that belong to the project {owner}",
    remedy="if the router needs them, run `weave sites share {name} {projects}`; otherwise narrow its rule or, if "
    "{owner} is gone, run `weave sites release {owner}`",
)
SITE_OBJECT_RENAMED = Note(
    "site-object-renamed",
    "sites",
    "the {name} belongs to the project {owner}, so that of container {container} has the suffix .{project}",
)
SITE_DEFINITIONS_DIFFER = Risk(
    "site-definitions-differ",
    "sites",
    "the containers {container} and {other} define the {name} differently; {result}",
    remedy="remove the outdated container, give both containers the same labels, or use another name",
)
SITE_BACKEND_EXCLUDED = Risk(
    "site-backend-excluded",
    "sites",
    "container {container} is left out of the {router} of container {other}, which would bypass the middlewares or TLS "
    "options of its {name}",
    remedy="fix the other findings about {container}, or give the {router} the same middlewares and TLS options",
)
SITE_REFERENCE_MISSING = Risk(
    "site-reference-missing",
    "sites",
    "the {name} of container {container} uses the {reference}, which no container defines",
    remedy="start the container that defines it, or append its provider, as in NAME@file",
)
SITE_REFERENCE_OWNER_DOWN = Risk(
    "site-reference-owner-down",
    "sites",
    "the {name} of container {container} uses the {reference} of the project {owner}, in which no running container "
    "defines it",
    remedy="start {owner}; to use the definition of the project {other} instead, run `weave sites release {owner}`",
)
SITE_REFERENCE_AMBIGUOUS = Risk(
    "site-reference-ambiguous",
    "sites",
    "the {name} of container {container} uses the {reference} of the project {owner}, not the different one of {other}",
    remedy="give the two definitions different names, or define it on {container}",
)
SITE_TLS_OPTIONS_DIFFER = Risk(
    "site-tls-options-differ",
    "sites",
    "the {router} of container {container} is ignored, because another project has other TLS options for {name}, and "
    "Traefik would apply neither",
    remedy="give all routers of {name} the same tls.options, or different entry points",
)
SITE_PATHS_CLOSED = Risk(
    "site-paths-closed",
    "sites",
    "a router of container {other} for {name} does not apply and may be a login, so the {router} of container "
    "{container} does not get its requests",
    remedy="fix the finding about {other}, or remove its router",
)
SITE_LABEL_SUPPRESSED = Risk(
    "site-label-suppressed",
    "sites",
    "the label weave.site of container {container} is ignored while container {other} has a Traefik router for {name}",
    remedy="remove the label weave.site, or limit the router to a path",
)
SITE_LABELS_NOT_ENABLED = Risk(
    "site-labels-not-enabled",
    "sites",
    "the Traefik labels of container {container} have no effect, because it lacks traefik.enable",
    remedy="set the label traefik.enable to true or false, and recreate the container",
)
SITE_LOGIN_NEEDS_TRAEFIK = Failure(
    "site-login-needs-traefik",
    "sites",
    "Caddy does not serve {name} of container {container}, because it cannot apply the site's Traefik login",
    remedy="replace the label weave.site by a block with the login in your Caddyfile, or remove the Traefik labels",
)
SITE_MIDDLEWARES_IGNORED = Risk(
    "site-middlewares-ignored",
    "sites",
    "{proxy} serves {name} of container {container} without {middlewares}",
    remedy="remove the label weave.site, or the Traefik labels",
    meaning="Caddy ignores a site's Traefik routers, which have no login; or no router uses a login in the labels",
)
SITE_ROUTER_ON_OTHER_CONTAINER = Risk(
    "site-router-on-other-container",
    "sites",
    "container {other} has a Traefik router that may match {name}; whenever {other} is stopped, the label weave.site "
    "of container {container} serves those requests without a login",
    remedy="if the router is a login, put it on {container}; otherwise give it a Host rule or the priority 1",
)
SITE_PATHS_RESERVED = Risk(
    "site-paths-reserved",
    "sites",
    "the Traefik router of {other} for {name} is down and may be a login, so Traefik does not send its requests to "
    "container {container}",
    remedy="start {other}; to let weave.site serve these requests without a login, run `weave sites release {project}`",
)
SITE_NO_SHARED_NETWORK = Risk(
    "site-no-shared-network",
    "sites",
    "container {container} shares no weave network with a proxy",
    remedy="add the container to the proxy's network, or give `weave service add` that network as --site-network",
)
SITE_PROXY_RESTARTING = Failure("site-proxy-restarting", "sites", "the proxy {container} has exited, and is restarting")
SITE_PROXY_MISSING = Failure(
    "site-proxy-missing",
    "sites",
    "no container of the proxy {workload} runs in a weave network",
    remedy="start the proxy in a weave network, or run `weave sites proxy rm {workload}`",
)
SITE_PROXY_SILENT = Risk(
    "site-proxy-silent",
    "sites",
    "the proxy {container} has never requested its configuration",
    remedy="start Traefik with --providers.http.endpoint={url}",
)
SITE_PROXY_OUTDATED = Failure(
    "site-proxy-outdated",
    "sites",
    "the proxy {container} on {nickname} serves an old configuration: it does not load the current one",
    remedy="correct the error in the proxy's log, and restart it; Caddy needs --watch, which ends at an error",
)
SITE_UPSTREAM_UNRESPONSIVE = Risk(
    "site-upstream-unresponsive",
    "sites",
    "no upstream server of its domain answered the LAN's query for {name}",
    remedy="repeat `weave sites domain add` with an --upstream that is reachable, and does not forward the domain to "
    "weave",
)
SITE_DOWN = Failure("site-down", "sites", "no container serves {name}: {states}")
SITE_BACKEND_DOWN = Risk("site-backend-down", "sites", "container {container} of {name} is {state}")
SITE_WITHOUT_PROXY = Failure(
    "site-without-proxy",
    "sites",
    "no running proxy serves {name}",
    remedy="start a proxy; Caddy serves only the label weave.site",
)
SITE_PROBE_FAILED = Failure(
    "site-probe-failed",
    "sites",
    "a proxy does not reach a container of {name}",
    remedy="check that the container listens on the site's port, and that network policy admits the proxy",
    basis=Basis.MEASURED,
)
SITE_NOT_PROBED = Risk(
    "site-not-probed",
    "sites",
    "{name} was not probed, because the other sites used up the time of the check",
    remedy="to probe only this site, repeat the check with the argument {name}",
    basis=Basis.NOT_TESTED,
)
