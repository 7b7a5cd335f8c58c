# A site with a login, and a replica on each host that starts it. It reads the album from the NAS at the other site.
name: photos
x-weave:
  hosts: {home1: [web], home2: [web]}
services:
  web:
    image: busybox
    command: httpd -f -p 8080 -h /www
    init: true
    volumes: ["./cgi-bin:/www/cgi-bin:ro"]
    healthcheck:
      test: nc 127.0.0.1 8080 < /dev/null
      interval: 3s
    labels:
      traefik.enable: "true"
      traefik.http.routers.photos.rule: Host(`photos.home.example.com`)
      traefik.http.routers.photos.middlewares: photos-login
      traefik.http.middlewares.photos-login.basicauth.users: ${LOGIN:?set it in .env}
      traefik.http.services.photos.loadbalancer.server.port: 8080
    networks: [default, proxy]
    restart: unless-stopped
networks:
  default:
    driver: weave
  proxy: {external: true}
