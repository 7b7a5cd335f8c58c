"""Label sets in the style of published Compose files. Each key is a container: `PROJECT/SERVICE[#REPLICA]` or a name.

The keys of the labels omit `traefik.`, and every set also has `traefik.enable=true`. Each container exposes port 80.
"""

HASH = "admin:$apr1$3dPxS0mq$J0a1fG0Qy0h3y1Vb0mJ7x/"
REDIRECT = {
    "http.middlewares.to-https.redirectscheme.scheme": "https",
    "http.middlewares.to-https.redirectscheme.permanent": "true",
}
REPLICA = {
    "http.routers.shop.rule": "Host(`shop.example.com`)",
    "http.services.shop.loadbalancer.server.port": "3000",
    "http.services.shop.loadbalancer.sticky.cookie": "true",
}
LABEL_SETS: dict[str, dict[str, str]] = {
    "plain/my_app": {},
    "lone_wolf.1": {},
    "whoami/whoami": {
        "http.routers.whoami.rule": "Host(`whoami.example.com`)",
        "http.routers.whoami.entrypoints": "web",
    },
    "immich/server": {
        "docker.network": "proxy",
        "http.routers.immich.entrypoints": "websecure",
        "http.routers.immich.rule": "Host(`immich.example.com`)",
        "http.routers.immich.tls": "true",
        "http.services.immich.loadbalancer.server.port": "2283",
    },
    "vault/warden": {
        **REDIRECT,
        "http.routers.vault-http.entrypoints": "web",
        "http.routers.vault-http.rule": "Host(`vault.example.com`)",
        "http.routers.vault-http.middlewares": "to-https@docker",
        "http.routers.vault-http.service": "vault",
        "http.routers.vault-ws.rule": "Host(`vault.example.com`) && Path(`/notifications/hub`)",
        "http.routers.vault-ws.service": "vault-ws@docker",
        "http.services.vault.loadbalancer.server.port": "80",
        "http.services.vault-ws.loadbalancer.server.port": "3012",
    },
    "cloud/app": {
        "http.routers.cloud.rule": "Host(`cloud.example.com`)",
        "http.routers.cloud.middlewares": "cloud-dav, cloud-hsts",
        "http.middlewares.cloud-dav.redirectregex.regex": r"https://(.*)/\.well-known/(?:card|cal)dav",
        "http.middlewares.cloud-dav.redirectregex.replacement": "https://${1}/remote.php/dav/",
        "http.middlewares.cloud-dav.redirectregex.permanent": "true",
        "http.middlewares.cloud-hsts.headers.stsSeconds": "15552000",
        "http.middlewares.cloud-hsts.headers.STSIncludeSubdomains": "True",
    },
    "auth/authelia": {
        "http.routers.authelia.rule": 'Host("auth.example.com")',
        "http.middlewares.authelia.forwardauth.address": "http://authelia:9091/api/authz/forward-auth",
        "http.middlewares.authelia.forwardauth.trustForwardHeader": "true",
        "http.middlewares.authelia.forwardauth.authResponseHeaders": "Remote-User,Remote-Groups,Remote-Name",
    },
    "arr/sonarr": {
        **REDIRECT,
        "http.routers.sonarr.rule": "Host(`arr.example.com`) && PathPrefix(`/sonarr`)",
        "http.routers.sonarr.middlewares": "to-https,authelia@docker",
    },
    "arr/radarr": {
        "http.routers.radarr.rule": "Host(`arr.example.com`) && (PathPrefix(`/radarr`) || Header(`X-App`, `radarr`))",
        "http.routers.radarr.priority": "100",
        "http.routers.radarr.middlewares": "strip",
        "http.middlewares.strip.stripprefix.prefixes": "/radarr,/r",
    },
    "admin/dashboard": {
        "http.routers.dashboard.rule": "Host(`traefik.example.com`)",
        "http.routers.dashboard.service": "api@internal",
        "http.routers.dashboard.middlewares": "login",
        "http.middlewares.login.basicauth.users": f"{HASH},other:{HASH[6:]}",
        "http.middlewares.login.basicauth.realm": "Zutritt \N{LOCK}: «admin»",
    },
    "admin/catchall": {
        "http.routers.catchall.rule": "HostRegexp(`.+`)",
        "http.routers.catchall.priority": "1",
        "http.routers.catchall.service": "noop@internal",
    },
    "admin/nas": {
        "http.routers.nas.rule": "Host(`nas.example.com`)",
        "http.services.nas.loadbalancer.server.url": "http://nas.lan.invalid:5000",
    },
    "admin/gitea": {
        "http.routers.gitea.rule": "Host(`git.example.com`)",
        "http.services.gitea.loadbalancer.server.port": "3000",
        "tcp.routers.gitea-ssh.rule": "HostSNI(`*`)",
        "tcp.routers.gitea-ssh.entrypoints": "ssh",
        "tcp.services.gitea-ssh.loadbalancer.server.port": "22",
    },
    "mail/server": {
        "tcp.routers.imaps.rule": "HostSNI(`mail.example.com`)",
        "tcp.routers.imaps.tls.passthrough": "true",
        "tcp.routers.imaps.middlewares": "lan-only@docker",
        "tcp.middlewares.lan-only.ipallowlist.sourcerange": "192.168.0.0/16, 10.0.0.0/8",
        "tcp.services.imaps.loadbalancer.server.port": "993",
        "tcp.services.imaps.loadbalancer.proxyprotocol.version": "2",
    },
    "db/postgres": {"tcp.routers.postgres.rule": "HostSNI(`db.example.com`)", "tcp.routers.postgres.tls": "true"},
    "dns/pihole": {"udp.routers.pihole.entrypoints": "dns", "udp.services.pihole.loadbalancer.server.port": "53"},
    "shop/web#1": REPLICA,
    "shop/web#2": REPLICA,
    "unifi/controller": {
        "http.routers.Unifi.rule": "Host(`unifi.example.com`) || Host(`wifi.example.com`)",
        "http.routers.Unifi.tls.domains[0].main": "example.com",
        "http.routers.Unifi.tls.domains[0].sans": "*.example.com,*.home.example.com",
        "http.routers.Unifi.tls.domains[1].main": "example.org",
        "http.services.unifi.loadbalancer.server.scheme": "https",
        "http.services.unifi.loadbalancer.server.port": "8443",
    },
    "media/jellyfin": {
        "http.routers.jellyfin.rule": "Host(`tv.example.com`)",
        "http.routers.jellyfin.tls": "false",
        "http.routers.jellyfin.middlewares": "tv",
        "http.middlewares.tv.chain.middlewares": "tv-headers,gzip@docker",
        "http.middlewares.gzip.compress": "true",
        "http.middlewares.tv-headers.headers.customResponseHeaders.X-Robots-Tag": "noindex,nofollow",
        "http.middlewares.tv-headers.headers.customResponseHeaders.Server": "",
        "http.middlewares.tv-headers.headers.contentSecurityPolicy": "default-src 'self'; img-src https: {{x}}",
        "http.services.jellyfin.loadBalancer.passHostHeader": "false",
        "http.services.jellyfin.loadBalancer.server.port": "8096",
    },
    "api/gateway": {
        "http.routers.api.rule": "Host(`api.example.com`) &&\n  !PathPrefix(`/internal`)",
        "http.routers.api.middlewares": "limit,again,upload",
        "http.routers.api.observability.accesslogs": "false",
        "http.middlewares.limit.ratelimit.average": "100",
        "http.middlewares.limit.ratelimit.period": "1m30s",
        "http.middlewares.limit.ratelimit.sourcecriterion.ipstrategy.depth": "1",
        "http.middlewares.again.retry.attempts": "3",
        "http.middlewares.again.retry.initialinterval": "2",
        "http.middlewares.upload.buffering.maxRequestBodyBytes": "20000000000",
        "http.services.api.loadbalancer.healthcheck.path": "/",
        "http.services.api.loadbalancer.healthcheck.interval": "1h",
        "http.services.api.loadbalancer.server.weight": "3",
    },
    "errors/pages": {
        "http.routers.errors.rule": "Host(`errors.example.com`)",
        "http.middlewares.errors.errors.status": "400-499,503",
        "http.middlewares.errors.errors.service": "error-pages@docker",
        "http.middlewares.errors.errors.query": "/{status}.html",
        "http.services.error-pages.loadbalancer.server.port": "8080",
    },
    "guard/crowdsec": {
        "http.middlewares.bouncer.plugin.bouncer.enabled": "true",
        "http.middlewares.bouncer.plugin.bouncer.trustedIPs": "10.0.0.0/8,192.168.0.0/16",
        "http.middlewares.bouncer.plugin.bouncer.rules[0].path": "/login",
        "http.middlewares.bouncer.plugin.bouncer.countries[0]": "DE",
    },
}
ALLOWED = ("admin/dashboard", "admin/catchall", "admin/nas", "admin/gitea")
