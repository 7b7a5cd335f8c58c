# A database with a volume, in the form of network that both runtimes accept and that weave never recreates.
services:
  db:
    image: $IMAGE
    container_name: ledger-database
    command: serve ledger
    volumes: ["data:/data"]
volumes:
  data: {}
networks:
  default:
    driver: weave
    ipam: {driver: host-local, config: [{subnet: 10.42.9.0/24}]}
