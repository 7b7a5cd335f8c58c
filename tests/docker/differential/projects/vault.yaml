# The options of the bridge driver that restrict traffic.
services:
  keys:
    networks: [closed]
    ports: ["8300:7000"]
  audit:
    x-host: h2
    networks: [closed]
  offline:
    networks: [routed]
networks:
  closed:
    driver_opts:
      com.docker.network.bridge.enable_icc: "false"
      com.docker.network.bridge.host_binding_ipv4: 127.0.0.1
  routed:
    driver_opts:
      com.docker.network.bridge.enable_ip_masquerade: "false"
