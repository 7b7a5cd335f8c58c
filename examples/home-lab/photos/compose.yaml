# A site with a replica on each host that starts this project. It reads the album from the NAS at the other site.
name: photos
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
      weave.site: photos.home.example.com 8080
    networks: [default, proxy]
    restart: unless-stopped
networks:
  default:
    driver: weave
  proxy: {external: true}
