# IPv6, and a service name that another project has too.
services:
  web:
    ports: ["8200:7000", "8200:7000/udp", "8201:7001", "8202:7002"]
  db:
    x-host: h2
    hostname: postgres
    expose: ["7000"]
networks:
  default:
    enable_ipv6: true
    ipam: {config: [{subnet: 10.42.8.0/24}, {subnet: "fd00:32::8:0/112"}]}
