"""The programs of a simulated host: weave, install.sh, systemctl and docker. Each is a copy of this file.

The state of all hosts is in /run/world/HOST/state.json. `docker compose up` lets the real Compose load the files.
"""

import hashlib
import json
import os
import subprocess
import sys
import time
import uuid
from pathlib import Path

WORLD = Path("/run/world")
HOST = Path("/etc/hostname").read_text().strip() if __name__ == "__main__" else ""
PROJECT, SERVICE = "com.docker.compose.project", "com.docker.compose.service"
HASH = "com.docker.compose.config-hash"


def read_states():
    return {path.parent.name: json.loads(path.read_text()) for path in sorted(WORLD.glob("*/state.json"))}


def update(**changes):
    path = WORLD / HOST / "state.json"
    path.with_suffix(".new").write_text(json.dumps(json.loads(path.read_text()) | changes))
    path.with_suffix(".new").replace(path)


def log(event):
    with (WORLD / "events").open("a") as file:
        file.write(f"{HOST}: {event}\n")


def build_report(states, own):
    members = {name: state for name, state in states.items() if state["network"] == own["network"]}
    is_isolated = {name: state["version"] in state["failing_versions"] for name, state in members.items()}
    peers = [
        {"Name": name, "NickName": name, "Reachable": name == HOST or not (is_isolated[name] or is_isolated[HOST])}
        for name in members
    ]
    endpoints = [
        {"Peer": name, "NickName": name, "ContainerID": row["Id"], "Labels": row["Config"]["Labels"], "Addresses": []}
        for name, state in members.items()
        for row in state["containers"]
    ]
    router = {"Name": HOST, "Encryption": True, "Peers": peers}
    ipam = {"Range": "10.32.0.0/12", "Owners": []}
    rest = {"IPAM6": None, "DNS": None, "Links": [], "Endpoints": endpoints}
    rest |= {"Replacements": [], "PermanentIPs": {}, "PendingIPs": {}, "Services": own.get("services", [])}
    return {"Version": own["version"], "Router": router, "IPAM": ipam, **rest}


def weave(states, own, *arguments):
    if not own["network"]:
        sys.exit("weave: the router is not running")
    match arguments:
        case ("report",):
            return build_report(states, own)
        case ("report", "-f", "Router.Name"):
            return HOST
        case ("invite", "--json"):
            return {"token": f"token-of-{HOST}"}
        case ("network", "ls", "--json"):
            return own["weave_networks"]
        case ("sites", "--json"):
            return {"Proxies": [{"Workload": name, "Type": "traefik"} for name in own.get("proxies", ())]}
        case ("sites", "proxy", command, "--", name):
            return update(proxies=[name] if command == "add" else [])
        case ("service", "rm", option):
            return log(f"weave service rm {option}")
        case ("replace", *options) if all(option.startswith("--check=") for option in options):
            return {
                row["Id"]: {"Reason": "", "HasFailed": False, "IsStable": True, "Ports": []}
                for row in own["containers"]
            }
        case ("replace", *_):
            return None
        case ("check", "--quote") if own.get("quote"):
            print(*(finding["Text"] for finding in json.load(sys.stdin)), own["quote"], sep="\n")
            sys.exit()
        case ("check", *_):
            if arguments != ("check", "--json"):
                log(" ".join(("weave", *arguments)))
            print(json.dumps({"Findings": own["findings"], "Verdict": {"Text": "the verdict"}}))
            sys.exit(bool(own["findings"]))
    raise NotImplementedError(arguments)


def read_command_lines():
    """Yield the arguments of this process and of its ancestors below sshd."""
    pid = os.getpid()
    while "sshd" not in Path(f"/proc/{pid}/comm").read_text():
        yield Path(f"/proc/{pid}/cmdline").read_bytes()
        pid = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def install(_states, own, *arguments):
    log(" ".join(("install.sh", *arguments)))
    while (WORLD / HOST / "slow").exists():
        print("installing", flush=True)
        time.sleep(0.05)
    if own["install_error"]:
        sys.exit(own["install_error"])
    (package,) = Path.cwd().glob("weave_*")
    version = package.name.split("_")[1]
    for path in ("/opt/weave/lib/python3.15/site-packages/weave/__init__.py", "/opt/weave/bin/weave"):
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(f'__version__ = "{version}"\n')
        Path(path).chmod(0o755)
    if not Path("/usr/local/bin/weave").exists():
        Path("/usr/local/bin/weave").symlink_to("docker")
    network = own["network"] or HOST
    if "--join" in arguments:
        token = input()
        assert not any(token.encode() in line for line in read_command_lines()), "the token is in the process list"
        network = read_states()[token.removeprefix("token-of-")]["network"]
    Path("/run/etc-weave/weave.env").touch()
    update(version=version, network=network)


def inspect_container(model, name, directory, file):
    """Return the row of a new container. Its label `state` overrides its state."""
    service = model["services"][name]
    mounts = [
        {"Type": mount["type"], "Destination": mount["target"], "RW": not mount.get("read_only")}
        | (
            {"Source": mount["source"].replace("$$", "$")}
            if mount["type"] == "bind"
            else {"Name": model["volumes"][mount["source"]]["name"]}
        )
        for mount in service.get("volumes", ())
    ]
    labels = {
        PROJECT: model["name"],
        SERVICE: name,
        f"{PROJECT}.working_dir": directory,
        f"{PROJECT}.config_files": file,
        HASH: hash_service(service),
    }
    state = {"Status": "running", "ExitCode": 0, "StartedAt": "2020-01-01T00:00:00.123456789Z"}
    return {
        "Id": uuid.uuid4().hex,
        "Name": f"/{model['name']}-{name}-1",
        "Image": f"id-of-{service['image'].partition(':')[0]}",
        "Config": {"Labels": labels, "Image": service["image"]},
        "HostConfig": {},
        "Mounts": mounts,
        "RestartCount": 0,
        "Created": "2020-01-01T00:00:00Z",
        "State": state | json.loads(service.get("labels", {}).get("state", "{}")),
    }


def hash_service(service):
    return hashlib.sha256(json.dumps(service).encode()).hexdigest()  # as Compose, without the secrets' files


def service_of(row):
    return row["Config"]["Labels"][SERVICE]


def load_model(options):
    return json.loads(subprocess.check_output(["/usr/local/compose", *options, "config", "--format=json"]))


def compose_up(own, options, services, is_forced):
    model = load_model(options)
    log(f"up {' '.join(services)}")
    while (WORLD / HOST / "slow").exists():
        print("starting", flush=True)
        time.sleep(0.05)
    if own["up_error"]:
        sys.exit(own["up_error"])
    directory, file = (options[options.index(option) + 1] for option in ("--project-directory", "--file"))
    rows = {service_of(row): row for row in own["containers"]}
    volumes = set(own["volumes"])
    for name in services:
        row = inspect_container(model, name, directory, file)
        if is_forced or name not in rows:
            rows[name] = row
        for mount in row["Mounts"]:
            if "Name" in mount:
                volumes.add(mount["Name"])
            elif mount["Source"].startswith(("/srv/", "/home/")) and not Path(mount["Source"]).exists():
                Path(mount["Source"]).mkdir(parents=True)
    created = [
        {"Name": network["name"], "Driver": network.get("driver", "bridge"), "Internal": False}
        for network in model.get("networks", {}).values()
        if not network.get("external")
    ]
    update(containers=list(rows.values()), networks=own["networks"] + created, volumes=sorted(volumes))


def compose(own, arguments):
    match arguments[8:]:
        case ("config", "--hash", "*"):
            services = load_model(arguments[:8])["services"]
            return "\n".join(f"{name} {hash_service(service)}" for name, service in services.items())
        case ("up", *rest):
            return compose_up(own, arguments[:8], rest[rest.index("--") + 1 :], "--force-recreate" in rest)
        case ("stop", "--", *services):
            load_model(arguments[:8])
            return log(f"stop {' '.join(services)}")
        case ("rm", "--force", "--", *services):
            return update(containers=[row for row in own["containers"] if service_of(row) not in services])
    print(json.dumps({"arguments": arguments, "stdin": "a terminal" if sys.stdin.isatty() else sys.stdin.read()}))
    sys.exit(7)


def manage_images(own, arguments):
    """A host has an image of each repository, unless the image is missing."""

    def inspect(reference):
        image = f"id-of-{reference.removeprefix('id-of-').partition(':')[0]}"
        pins = [pin for pin in own["pins"] if image == f"id-of-{pin.partition(':')[0]}"]
        return {"Id": image, "RepoTags": pins, "RootFS": {"Layers": [image]}}

    match arguments:
        case ("version", *_):
            return "linux/amd64"
        case ("image", "inspect", "-f", "{{.Id}}", "--", name):
            return inspect(name)["Id"]
        case ("image", "inspect", *names):
            return [inspect(name) for name in names if name not in ("--", *own["missing_images"])]
        case ("image", "ls", *_):
            return "other:latest"
        case ("tag", _, pin):
            return update(pins=[*own["pins"], pin])
        case ("rmi", pin):
            return update(pins=[other for other in own["pins"] if other != pin])
        case ("pull", *_, name):
            log(f"pull {name}")
            sys.exit("no such image")
    raise NotImplementedError(arguments)


def docker(_states, own, *arguments):
    match arguments:
        case ("ps", *_, "--format", _):
            return "\n".join(row["Config"]["Labels"][f"{PROJECT}.working_dir"] for row in own["containers"])
        case ("ps", *_):
            return "\n".join(row["Id"] for row in own["containers"])
        case ("container", "inspect", "weave"):
            sys.exit(not own["has_router_container"])
        case ("container", "inspect", "-f", "{{.Image}}", *_):
            return "\n".join(row["Image"] for row in own["containers"])
        case ("version", "-f", "{{.Server.APIVersion}}"):
            return "1.51"
        case ("container", "inspect", *_):
            return own["containers"]
        case ("image" | "tag" | "pull" | "rmi" | "version", *_):
            return manage_images(own, arguments)
        case ("volume", "ls", "-q"):
            return "\n".join(own["volumes"])
        case ("volume", "ls", "-q", "--filter", _):
            return None
        case ("info", "-f", "{{.DockerRootDir}}"):
            return own.get("docker_root", "/var/lib/docker")
        case ("volume", "inspect", *_, name):
            return "/etc" if name in own["volumes"] else sys.exit(1)
        case ("network", "inspect", *_):
            return own["networks"]
        case ("network", "create", *_, name):
            log(" ".join(arguments))
            return update(networks=[*own["networks"], {"Name": name, "Driver": "weave", "Internal": False}])
        case ("network", "ls", "--format", _):
            return "\n".join(network["Name"] for network in own["networks"])
        case ("network", "prune", *_):
            return update(networks=[])
        case ("network", "ls", "-q") | ("compose", "version") | ("wait", _):
            return None
        case ("logs", *_):
            return "the last words"
        case ("compose", "--project-name", _, "logs", *rest):
            seconds = (3, 1) if HOST == "home" else (2,)
            return "\n".join(f"{rest[-1]}-1  | 2020-01-01T00:00:0{second}Z line {second}" for second in seconds)
        case ("compose", *rest):
            return compose(own, rest)
    raise NotImplementedError(arguments)


def systemctl(_states, own, *_arguments):
    sys.exit(not own["network"])


if __name__ == "__main__":
    all_states = read_states()
    program = globals()[Path(sys.argv[0]).stem]
    if (output := program(all_states, all_states[HOST], *sys.argv[1:])) is not None:
        print(output if isinstance(output, str) else json.dumps(output))
