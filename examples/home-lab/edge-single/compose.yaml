# Instead of `edge`, for one host only: this proxy gets its certificates by the HTTP challenge.
name: edge
x-weave:
  hosts: {home1: [traefik]}
services:
  traefik:
    image: traefik:v3.7
    command:
      - --providers.http.endpoint=http://127.0.0.1:6786/traefik
      - --providers.http.pollInterval=1s
      - --providers.providersThrottleDuration=100ms
      - --entrypoints.web.address=:80
      - --entrypoints.web.http.redirections.entrypoint.to=websecure
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.asDefault=true
      - --entrypoints.websecure.http.tls.certResolver=le
      - --certificatesresolvers.le.acme.httpChallenge.entrypoint=web
      - --certificatesresolvers.le.acme.httpChallenge.delay=10s    # until the VPS forwards to a new Traefik
      - --certificatesresolvers.le.acme.storage=/data/acme.json
      - --global.checkNewVersion=false
    volumes: ["./data:/data"]
    networks: [proxy]
    restart: unless-stopped
networks:
  proxy: {external: true}
