# The router, policy controller and sleeve of one Podman host. Run `podman-compose -f compose.podman.yaml up -d` here.
#
#   WEAVE_PEERS="h2 h3"   other hosts to connect to
#   WEAVE_DIR=/mnt/weave  a directory for etc/weave and var/lib/weave, in place of /
#   WEAVE_IMAGE=...       a newer image: `up -d` again replaces router and policy controller. The sleeve keeps running,
#                         so traffic continues. `weave status` reports when to update it too (WEAVE_SLEEVE_IMAGE).
#
# First create /etc/weave/password, the same on all hosts. Then run `weave prepare-host` with the wrapper script.
services:
  sleeve:
    image: ${WEAVE_SLEEVE_IMAGE:-weave.local/weave:4.1.0.dev0}
    container_name: weave-sleeve
    command: [weave-sleeve]
    restart: always
    network_mode: host
    cap_add: [NET_ADMIN, NET_RAW, SYS_NICE]
    devices: [/dev/net/tun]
    security_opt: ["label=disable"]
    volumes:
      - /run/weave:/run/weave

  router:
    image: ${WEAVE_IMAGE:-weave.local/weave:4.1.0.dev0}
    container_name: weave
    # The shell splits the peer list; podman-compose would pass the list as one argument, even if it is empty.
    command: [sh, -fc, "exec weave-host --sleeve-apart ${WEAVE_PEERS:-}"]
    restart: always
    network_mode: host
    pid: host
    cap_add: [NET_ADMIN, NET_RAW, SYS_NICE, SYS_ADMIN, SYS_PTRACE, SYS_MODULE]
    devices: [/dev/net/tun]
    security_opt: ["label=disable", "apparmor=unconfined"]
    environment:
      XTABLES_LOCKFILE: /proc/1/root/run/xtables.lock
      WEAVE_REQUIRE_PASSWORD: "1"  # never create a new network because the volumes are empty
    volumes:
      - ${WEAVE_DIR:-}/etc/weave:/etc/weave
      - ${WEAVE_DIR:-}/var/lib/weave:/var/lib/weave
      - /run/weave:/run/weave
      - /run/netns:/run/netns:rslave
      - /lib/modules:/lib/modules:ro
      - /run/podman:/run/podman
      - /etc/containers/networks:/etc/containers/networks:ro
