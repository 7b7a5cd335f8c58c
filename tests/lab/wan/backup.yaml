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
  default: {driver: weave}
  sealed: {driver: weave, internal: true}
