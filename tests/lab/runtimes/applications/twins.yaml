# The file of two projects with equal service names; it names the driver of Weave Net.
services:
  client:
    image: $IMAGE
    command: serve $PROJECT-client web
    restart: always
  web:
    image: $IMAGE
    command: serve $PROJECT-web
    restart: always
networks:
  default:
    driver: weavemesh
