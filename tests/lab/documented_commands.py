"""Run the Docker commands of the docs on a machine that is too busy for the recreation of a network.

docs/compose.md describes that race. This module does for a shell script what `Dockerd.start_project` does for a test.
"""

import re

FUNCTIONS = """
wait_for_networks() {
    for network; do
        polls=0
        until docker network inspect -f '{{.Driver}}/{{.IPAM.Driver}}' "$network" 2>/dev/null |
            grep / | grep -qvx weave/default; do
            [ $((polls += 1)) -lt 300 ] || { echo "weave does not recreate the network $network" >&2; return 1; }
            sleep 0.2
        done
    done
}
start_project() {
    docker compose up --no-start "$@" &&
        wait_for_networks $(docker ps -af "label=com.docker.compose.project.working_dir=$PWD" \\
            --format '{{.Networks}}' | tr , ' ') &&
        docker compose up -d "$@"
}
"""


def wait_for_recreations(script: str) -> str:
    """Return a script that uses each of its new networks only after the router has recreated the network."""
    waiting = re.sub(r"docker network create .* (\S+)$", r"\g<0> && wait_for_networks \1", script, flags=re.MULTILINE)
    waiting = waiting.replace("docker compose up -d", "start_project")
    return script if waiting == script else FUNCTIONS + waiting
