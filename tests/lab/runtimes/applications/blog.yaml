# A site with its database, in the network that compose makes by itself.
services:
  web:
    image: $IMAGE
    command: serve blog-web db
    depends_on: [db]
    ports: ["80"]
    restart: always
  db:
    image: $IMAGE
    command: serve blog-db
    restart: always
networks:
  default:
    driver: weave
