# etcd with one Compose service for each member (docs/compose.md, "Clustered applications").
#
#     weave compose -f etcd.yaml up
#     weave compose -f etcd.yaml exec etcd1 etcdctl endpoint health --cluster
#
# A member that has lost its volume exits. Replace it with `etcdctl member remove` and `member add`.
name: etcd
x-weave:
  hosts: {host1: [etcd1], host2: [etcd2], host3: [etcd3]}
x-member: &member
  image: quay.io/coreos/etcd:v3.5.21
  environment:
    ETCD_DATA_DIR: /data
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  restart: unless-stopped
services:
  etcd1:
    <<: *member
    command: etcd --name etcd1 --initial-advertise-peer-urls http://etcd1:2380 --advertise-client-urls http://etcd1:2379
    volumes: ["etcd1:/data"]
  etcd2:
    <<: *member
    command: etcd --name etcd2 --initial-advertise-peer-urls http://etcd2:2380 --advertise-client-urls http://etcd2:2379
    volumes: ["etcd2:/data"]
  etcd3:
    <<: *member
    command: etcd --name etcd3 --initial-advertise-peer-urls http://etcd3:2380 --advertise-client-urls http://etcd3:2379
    volumes: ["etcd3:/data"]
volumes: {etcd1: {}, etcd2: {}, etcd3: {}}
