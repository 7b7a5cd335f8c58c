# A forum behind a proxy, with a mail server that is known by the name that the world uses.
services:
  proxy:
    image: $IMAGE
    command: serve --fixed forum-proxy forum:80
    restart: on-failure
  forum:
    image: $IMAGE
    command: serve forum-app db mail.example.org
    healthcheck:
      test: ["CMD", "wget", "-qO-", "http://127.0.0.1/"]
      interval: 5s
  db:
    image: $IMAGE
    command: serve forum-db
  mail:
    image: $IMAGE
    command: serve forum-mail
    networks:
      default:
        aliases: [mail.example.org]
networks:
  default:
    driver: weave
