# A dashboard, the store that it reads, and agents that write there; the network has a name of its own.
x-service: &service
  image: $IMAGE
  networks: [metrics]
  restart: unless-stopped
services:
  dashboard:
    <<: *service
    command: serve metrics-dashboard store
    container_name: dashboard
  store:
    <<: *service
    command: serve metrics-store
  agent:
    <<: *service
    command: serve metrics-agent store dashboard
networks:
  metrics:
    name: metrics
    driver: weave
