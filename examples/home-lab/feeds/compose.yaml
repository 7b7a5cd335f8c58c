# A container that may reach one domain, and nothing else.
name: feeds
x-weave:
  hosts: {office1: [reader]}
services:
  reader:
    image: busybox
    command: sh -c 'while :; do wget -qO /tmp/feed http://example.org/; sleep 600; done'
    init: true
    labels:
      weave.egress: example.org:80
    restart: unless-stopped
networks:
  default:
    driver: weave
