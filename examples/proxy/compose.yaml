# One Traefik for the sites of all hosts, with certificates from Let's Encrypt (docs/sites.md).
#
#     echo PROXY_HOST=example.com > .env     # the ssh destination of the host to which your domain points
#     weave compose up
name: edge
x-weave:
  hosts: {"${PROXY_HOST:?name the proxy's host in .env}": [traefik]}
  proxy: traefik
services:
  traefik:
    image: traefik:v3.7
    command:
      # weave listens inside the container, so Traefik needs no Docker socket. The next two options speed up updates.
      - --providers.http.endpoint=http://127.0.0.1:6786/traefik
      - --providers.http.pollInterval=1s
      - --providers.providersThrottleDuration=100ms
      - --global.checkNewVersion=false
      - --entrypoints.web.address=:80
      # HTTPS
      - --entrypoints.web.http.redirections.entrypoint.to=websecure
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.asDefault=true
      - --entrypoints.websecure.http.tls=true
      # Certificates, by the HTTP challenge
      - --entrypoints.websecure.http.tls.certResolver=le
      - --certificatesresolvers.le.acme.httpChallenge.entrypoint=web
      - --certificatesresolvers.le.acme.storage=/data/acme.json
    ports: ["80:80", "443:443"]
    volumes: ["./data:/data"]
    networks: [proxy]
    restart: unless-stopped
networks:
  proxy: {external: true}
