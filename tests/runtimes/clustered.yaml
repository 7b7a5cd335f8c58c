# Three etcd members, and Redis with Sentinel. Each writer prints its acknowledged keys.
#
# Only the first primary has a static IP. With its name, Sentinel and the replicas would block in each lookup after its
# stop, because the lab has no upstream name server.
x-app: &app
  image: clustered
x-etcd: &etcd
  <<: *app
  command:
    - sh
    - -c
    - >-
      ETCD_UNSUPPORTED_ARCH=arm64 exec etcd --name=$$MEMBER --data-dir=/data --heartbeat-interval=200 --election-timeout=2000
      --listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://$$MEMBER:2380
      --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://$$MEMBER:2379
      --initial-cluster=etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
x-replica: &replica
  <<: *app
  command: redis-server --protected-mode no --appendonly yes --repl-diskless-sync-delay 0 --replicaof 10.40.0.10 6379

services:
  etcd1: {<<: *etcd, environment: {MEMBER: etcd1}}
  etcd2: {<<: *etcd, environment: {MEMBER: etcd2}}
  etcd3: {<<: *etcd, environment: {MEMBER: etcd3}}
  redis1:
    <<: *app
    command: redis-server --protected-mode no --appendonly yes --repl-diskless-sync-delay 0
    networks: {default: {ipv4_address: 10.40.0.10}}
  redis2: *replica
  redis3: *replica
  sentinel:
    <<: *app
    command:
      - sh
      - -c
      - |
        [ -e /conf ] || printf 'sentinel %s\n' 'monitor cache 10.40.0.10 6379 1' \
            'down-after-milliseconds cache 5000' 'failover-timeout cache 10000' 'parallel-syncs cache 2' > /conf
        exec redis-server /conf --sentinel
  etcd-writer:
    <<: *app
    command:
      - sh
      - -c
      - |
        key=10000000  # eight digits are valid base64
        while key=$$((key + 1)); sleep 0.2; do
            timeout 3 wget -qO- --post-data="{\"key\": \"$$key\"}" "http://etcd$$((key % 3 + 1)):2379/v3/kv/put" \
                | busybox grep -q '"revision"' && echo $$key
        done
  redis-writer:
    <<: *app
    command:
      - sh
      - -c
      - |
        key=0
        while key=$$((key + 1)); sleep 0.2; do
            set -- $$(timeout 3 redis-cli -h sentinel -p 26379 sentinel get-master-addr-by-name cache)
            replies=$$(printf 'SADD keys %s\nWAIT 1 1000\n' $$key | timeout 3 redis-cli -h "$$1" | tr -d '\n')
            case $$replies in 11|12) echo $$key;; esac  # the key is new, and one or two replicas have it
        done

networks:
  default:
    driver: weave
    ipam: {driver: weave, config: [{subnet: 10.40.0.0/24}]}
