# A project with the usual isolated network, and with an internal network.
services:
  client:
    image: ${IMAGE}
    command: sleep 86400
  sealed:
    image: ${IMAGE}
    command: sleep 86400
    networks: [sealed]
networks:
  default:
    driver: weave
    ipam: {driver: weave, config: [{subnet: 10.42.9.0/24}]}
  sealed: {driver: weave, internal: true}
