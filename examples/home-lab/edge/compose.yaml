# The reverse proxy of all hosts. It reads its routes from weave, so it needs no Docker socket.
name: edge
x-weave:
  hosts: {home1: [traefik], home2: [traefik]}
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
      - --entrypoints.websecure.http.tls.domains[0].main=*.home.example.com
      - --certificatesresolvers.le.acme.dnsChallenge.provider=${DNS_PROVIDER:?set it in .env}
      - --certificatesresolvers.le.acme.storage=/data/acme.json
      - --global.checkNewVersion=false
    env_file: .env
    volumes: ["./data:/data"]
    labels:
      weave.replicas: "2"    # each proxy has its own certificates in ./data
    networks: [proxy]
    restart: unless-stopped
networks:
  proxy: {external: true}
