# A reverse proxy before a site, and a database that only the API reaches.
services:
  proxy:
    image: $IMAGE
    command: serve --fixed shop-proxy web
    networks: [front]
    ports: ["80"]
    restart: always
  web:
    image: $IMAGE
    command: serve shop-web api
    networks: [front]
  api:
    image: $IMAGE
    command: serve shop-api db cache
    labels:
      weave.service: "store 8000:80 http:/"
    networks: [front, back]
  db:
    image: $IMAGE
    command: serve shop-db
    networks: [back]
  cache:
    image: $IMAGE
    command: serve shop-cache
    networks: [back]
networks:
  front:
    driver: weave
  back:
    driver: weave
    internal: true
