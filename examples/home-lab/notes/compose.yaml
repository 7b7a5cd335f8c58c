# A site for the LAN only, with a database on another host. Only `web` can connect to the database.
name: notes
x-weave:
  hosts: {home2: [db], home1: [web]}
services:
  web:
    image: busybox
    command: httpd -f -p 8080 -h /www
    init: true
    volumes: ["./cgi-bin:/www/cgi-bin:ro"]
    labels:
      traefik.enable: "true"
      traefik.http.routers.notes.rule: Host(`notes.home.example.com`)
      traefik.http.routers.notes.middlewares: notes-lan
      traefik.http.middlewares.notes-lan.ipallowlist.sourcerange: 192.168.1.0/24
      traefik.http.services.notes.loadbalancer.server.port: 8080
    networks: [default, proxy]
    profiles: [web]
    restart: unless-stopped
  db:
    image: redis:7
    command: redis-server --protected-mode no --appendonly yes --dir /data
    volumes: ["./data:/data"]
    labels:
      weave.allow: web:6379
    profiles: [db]
    restart: unless-stopped
networks:
  default:
    driver: weave
  proxy: {external: true}
