# A site with a database on another host. Only `web` can connect to the database.
name: notes
services:
  web:
    image: busybox
    command: httpd -f -p 8080 -h /www
    init: true
    volumes: ["./cgi-bin:/www/cgi-bin:ro"]
    labels:
      weave.site: notes.home.example.com 8080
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
