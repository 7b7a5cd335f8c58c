#!/usr/bin/env bash
# Podman 5 on two booted hosts. Run it through runtimes.sh.
#
#   host1  192.0.2.1   Podman: web, a pod, a Compose project
#   host2  192.0.2.2   Podman: db (a Quadlet unit), a Compose project · Docker: client
. "$(dirname "$0")/hosts.sh"

all_find_each_other() {
    wait_for serves 1 podman web http://db/ db
    wait_for serves 2 podman db http://web/ web
    wait_for serves 2 podman db http://www.weave.local/ web
    wait_for serves 2 docker client http://web/ web
    wait_for serves 2 docker client http://db/ db
    wait_for fetch http://192.0.2.1:8080/
}

step "two hosts boot and join"
for host in 1 2; do boot $host; done
for host in 1 2; do wait_for is_booted $host; done
on 1 weave install >/dev/null
on 1 systemctl --quiet enable --now weave
on 1 weave invite | on 2 weave install --join 192.0.2.1 >/dev/null
for host in 1 2; do
    on $host podman import --quiet /root/image.tar $image >/dev/null
    on $host systemctl --quiet enable --now podman-restart.service
done
on 1 weave logs | grep ready >/dev/null

step "a container, a Quadlet unit and a Docker container resolve each other"
on 1 podman network create -d weave --opt subnet=common mesh
on 1 podman run -d --restart=always --network=mesh --name=web --network-alias=www -p 8080:80 $image serve web
on 2 sh -c 'cat > /etc/containers/systemd/mesh.network' <<END
[Network]
NetworkName=mesh
Driver=weave
END
on 2 sh -c 'cat > /etc/containers/systemd/db.container' <<END
[Container]
ContainerName=db
Image=$image
Exec=serve db
Network=mesh.network
IP=10.40.9.9
[Install]
WantedBy=multi-user.target
END
on 2 systemctl daemon-reload
on 2 systemctl start db
on 2 systemctl --quiet enable --now docker
on 2 docker import /root/image.tar $image >/dev/null
wait_for on 2 docker network create -d weave --ipam-driver=weave --subnet=10.32.0.0/12 mesh
on 2 docker run -d --restart=always --network=mesh --name=client $image serve client
all_find_each_other
serves 1 podman web http://10.40.9.9/ db
refused "in use" on 1 podman run --rm --network=mesh --ip=10.40.9.9 $image sh -c :

step "a published port keeps the client IP, and works from the host and the container"
on 1 podman logs web 2>&1 | grep 192.0.2.9 >/dev/null
on 1 timeout 5 busybox wget -qO- http://127.0.0.1:8080/
serves 1 podman web http://192.0.2.1:8080/ web

step "a pod, an internal network and a subnet"
on 1 podman pod create --network=mesh --name=shop -p 8081:80
on 1 podman run -d --pod=shop $image serve shop
wait_for serves 2 podman db http://shop/ shop
wait_for fetch http://192.0.2.1:8081/
on 1 podman pod rm --force shop
refused "not part of weave's range" on 1 podman network create -d weave --subnet=172.28.0.0/16 outside
for host in 1 2; do
    on $host podman network create -d weave --internal --subnet=10.44.7.0/24 back
    on $host podman run -d --network=back --name="back$host" $image serve "back$host"
done
wait_for serves 1 podman back1 http://back2/ back2
on 1 weave networks | grep 'back  *10.44.7.0/24 .*host1,host2'
refused unreachable on 1 podman exec back1 wget -qO- http://10.40.9.9/
refused unreachable on 1 podman exec back1 wget -qO- http://192.0.2.2/

step "Compose projects span hosts, and each has its own service names"
compose() {  # compose HOST PROJECT SERVICE
    on "$1" env IMAGE=$image podman-compose -f "$PWD/examples/podman/project.yaml" -p "$2" up -d "$3" >/dev/null
}
compose 1 blue web
compose 1 green web
compose 2 blue client
wait_for serves 2 podman blue_client_1 http://web/bin/serve "$(cat /root/image/bin/serve)"
on 1 podman logs blue_web_1 2>&1 | grep /bin/serve >/dev/null
on 1 podman rm --force --time=0 blue_web_1 green_web_1
on 2 podman rm --force --time=0 blue_client_1

step "podman restart, and a restart of the router"
on 1 podman restart web
on 2 systemctl restart db
all_find_each_other
on 1 systemctl restart weave
all_find_each_other

step "both hosts reboot"
for host in 1 2; do shut_down $host; done
for host in 1 2; do boot $host; done
for host in 1 2; do wait_for is_booted $host; done
all_find_each_other

step "the last published port leaves nothing behind"
on 1 podman rm --force web
refused "No such file" on 1 nft list table inet weave_published
[ "$(on 1 cat /proc/sys/net/ipv4/conf/weave/route_localnet)" = 0 ]
on 1 systemctl stop weave
on 1 weave logs -n 20 | grep stopping >/dev/null
step ok
