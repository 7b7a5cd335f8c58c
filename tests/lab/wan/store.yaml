# The database exits with an error when a test creates /crash.
services:
  db:
    image: ${IMAGE}
    command: [sh, -c, "until busybox rm /crash 2> /dev/null; do sleep 1; done; exit 3"]
networks:
  default:
    driver: weave
    ipam: {driver: weave, config: [{subnet: 10.42.11.0/24}]}
