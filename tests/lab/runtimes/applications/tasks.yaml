# Workers that fetch their work from a broker, with name servers and search domains of their own.
services:
  api:
    image: $IMAGE
    command: serve tasks-api broker
    dns: [198.51.100.2]
    dns_search: [example.org, example.com]
    dns_opt: ["ndots:2"]
  broker:
    image: $IMAGE
    command: serve tasks-broker
    hostname: broker-1
  worker:
    image: $IMAGE
    command: serve tasks-worker broker db.tasks.example.org
    dns_opt: ["ndots:1", "timeout:1"]
  db:
    image: $IMAGE
    command: serve tasks-db
    networks:
      default:
        aliases: [db.tasks.example.org]
networks:
  default:
    driver: weave
