"""The programs of a simulated host: weave, install.sh, systemctl and docker. Each is a copy of this file.

The state of all hosts is in /run/world/HOST/state.json. `docker compose up` lets the real Compose load the files.
"""

import hashlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

WORLD = Path("/run/world")
HOST = Path("/etc/hostname").read_text().strip() if __name__ == "__main__" else ""
PROJECT, SERVICE = "com.docker.compose.project", "com.docker.compose.service"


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
        case ("check", *_):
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


def install(states, own, *arguments):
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
    Path("/run/etc-weave/weave.env").touch()
    network = own["network"] or HOST
    if "--join" in arguments:
        token = input()
        assert not any(token.encode() in line for line in read_command_lines()), "the token is in the process list"
        network = states[token.removeprefix("token-of-")]["network"]
    update(version=version, network=network)


def inspect_container(model, name, directory):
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
    labels = {PROJECT: model["name"], SERVICE: name, f"{PROJECT}.working_dir": directory}
    state = {"Status": "running", "ExitCode": 0} | json.loads(service.get("labels", {}).get("state", "{}"))
    digest = hashlib.sha256(json.dumps([HOST, service]).encode()).hexdigest()  # as Compose, without secrets' files
    return {"Id": digest, "Config": {"Labels": labels}, "Mounts": mounts, "State": state}


def compose_up(own, options):
    def load(*more):
        return json.loads(subprocess.check_output(["/usr/local/compose", *options, *more, "config", "--format=json"]))

    model, defined = load(), load("--profile=*")["services"]
    log(f"up {' '.join(model['services'])}")
    if own["up_error"]:
        sys.exit(own["up_error"])
    directory = options[options.index("--project-directory") + 1]
    kept = [row for row in own["containers"] if row["Config"]["Labels"][SERVICE] in defined.keys() - model["services"]]
    created = [
        {"Name": network["name"], "Driver": network.get("driver", "bridge"), "Internal": False}
        for network in model.get("networks", {}).values()
        if not network.get("external")
    ]
    containers = [inspect_container(model, name, directory) for name in model["services"]]
    update(containers=kept + containers, networks=own["networks"] + created)


def docker(_states, own, *arguments):
    match arguments:
        case ("ps", *_):
            return "\n".join(row["Id"] for row in own["containers"])
        case ("container", "inspect", "weave"):
            sys.exit(not own["has_router_container"])
        case ("container", "inspect", *_):
            return own["containers"]
        case ("network", "inspect", *_):
            return own["networks"]
        case ("network", "create", *_, name):
            log(" ".join(arguments))
            return update(networks=[*own["networks"], {"Name": name, "Driver": "weave", "Internal": False}])
        case ("network", "ls", "-q") | ("compose", "version"):
            return None
        case ("compose", *options, "up", "--detach", "--remove-orphans"):
            return compose_up(own, options)
        case ("compose", "--project-name", _, "down", "--", *services):
            log(" ".join(("down", *services)))
            kept = [row for row in own["containers"] if services and row["Config"]["Labels"][SERVICE] not in services]
            return update(containers=kept, networks=[])
    print(json.dumps({"arguments": arguments, "stdin": "a terminal" if sys.stdin.isatty() else sys.stdin.read()}))
    sys.exit(7)


def systemctl(_states, own, *_arguments):
    sys.exit(not own["network"])


if __name__ == "__main__":
    all_states = read_states()
    program = globals()[Path(sys.argv[0]).stem]
    if (output := program(all_states, all_states[HOST], *sys.argv[1:])) is not None:
        print(output if isinstance(output, str) else json.dumps(output))
