"""Projects whose routers meet in one host name or use each other's objects, for the comparison with Traefik.

`DOMAIN` stands for a word that differs in each run, because weave remembers which project came first.
"""

from tests.sites.label_sets import HASH

OUTPOST_PATH = "/cgi-bin/index.cgi"
PROJECTS = {
    "login": {
        "routers.login-DOMAIN.rule": "Host(`login.DOMAIN`)",
        "routers.outpost-DOMAIN.rule": "Host(`app.DOMAIN`) && PathPrefix(`/cgi-bin/`)",
        "routers.outposts-DOMAIN.rule": "PathPrefix(`/cgi-bin/index.cgi`)",
        "middlewares.auth-DOMAIN.basicauth.users": HASH,
    },
    "app": {
        "routers.app-DOMAIN.rule": "Host(`app.DOMAIN`)",
        "routers.admin-DOMAIN.rule": "Host(`admin.DOMAIN`)",
        "routers.admin-DOMAIN.middlewares": "auth-DOMAIN@docker",
    },
    "fallback": {"routers.fallback-DOMAIN.rule": "PathPrefix(`/`)", "routers.fallback-DOMAIN.priority": "1"},
}
ANSWERS = {
    ("login", "/"): "login",
    ("app", "/"): "app",
    ("app", OUTPOST_PATH): "login",
    ("admin", "/"): "401 Unauthorized",
    ("admin", OUTPOST_PATH): "login",
    ("other", "/"): "fallback",
    ("other", OUTPOST_PATH): "login",
}
"""The response of Traefik with its Docker provider, for each subdomain and path."""


def labels_of(project: str, domain: str) -> dict[str, str]:
    labels = {f"traefik.http.{key}": value for key, value in PROJECTS[project].items()} | {"traefik.enable": "true"}
    return {key.replace("DOMAIN", domain): value.replace("DOMAIN", domain) for key, value in labels.items()}
