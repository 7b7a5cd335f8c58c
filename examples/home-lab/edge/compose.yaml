# The reverse proxy of all hosts. It reads its routes from weave, so it needs no Docker socket.
name: edge
services:
  traefik:
    image: traefik:v3.7
    command:
      - --providers.http.endpoint=http://127.0.0.1:6786/traefik
      - --providers.http.pollInterval=1s
      - --providers.providersThrottleDuration=100ms
      - --entrypoints.web.address=:80
      - --global.checkNewVersion=false
    networks: [proxy]
    restart: unless-stopped
networks:
  proxy: {external: true}
