# A site with a project network. Each replica answers with its name, which the test sets as REPLICA.
services:
  web:
    image: $IMAGE
    container_name: REPLICA
    command: serve REPLICA
    stop_signal: KILL
    labels:
      weave.site: photos.home.example.com 80
    healthcheck:
      test: wget -qO- http://127.0.0.1/
      interval: 1s
      retries: 30
    networks: [default, proxy]
networks:
  default: {driver: weave}
  proxy: {external: true}
