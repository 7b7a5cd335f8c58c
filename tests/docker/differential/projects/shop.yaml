# Several networks, and the keys that set names and addresses. `x-host` is a service's host when the project is split.
services:
  proxy:
    hostname: gate
    networks: [front]
    ports: ["8000:7000", "8000:7000/udp", "8002:7002", "127.0.0.1:8003:7000"]
    links: ["api:backend"]
    extra_hosts: ["printer:198.51.100.200", "host.docker.internal:host-gateway"]
  api:
    x-host: h2
    container_name: shop-api
    networks:
      front: {aliases: [rest, api.example.net]}
      back: {}
    ports: ["8100:7000", "8102:7002"]
    expose: ["7001"]
    dns: [198.51.100.201]
  sidecar:
    x-host: h2
    network_mode: service:api
  db:
    mac_address: "02:00:00:00:07:02"
    networks:
      back: {ipv4_address: 10.42.7.200}
    expose: ["7000"]
networks:
  front: {}
  back:
    internal: true
    ipam: {config: [{subnet: 10.42.7.0/24}]}
