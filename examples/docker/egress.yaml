# Containers whose external traffic is SNATed to an egress IP, on any host.
# Each host needs a router (`weave install`).
#   FIXED=192.168.1.60 docker compose -f egress.yaml up -d  FIXED: the egress IP, a free address in the hosts' LAN
# `weave egress ls` shows which host owns the egress IP.

services:
  payments:
    image: ${IMAGE:-busybox}
    command: sleep 86400
    labels:
      weave.network/egress: ${FIXED:-192.168.1.60}
    networks: [mesh]

networks:
  mesh:
    driver: weave
