# Two services of nerdctl on a weave network that spans hosts.
#   nerdctl compose up -d       on each host; each needs a router and the configuration of docs/reference/installation.md
# `web` resolves to the IPs of the `web` containers.
services:
  web:
    image: ${IMAGE:-busybox}
    command: sh -c "mkdir -p /www && hostname > /www/index.html && httpd -f -h /www"
    networks: [weave]
  client:
    image: ${IMAGE:-busybox}
    command: sleep 86400
    networks: [weave]

networks:
  weave:
    external: true
