"""Run the recipes of docs/application.md as they are written, with this machine's PostgreSQL in the images' place."""

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.deploy.operator import PROJECT, Operator
from tests.deploy.test_moves import SYSTEM
from tests.lab.dockerd import IMAGE, docker_hosts
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "pg_ctlcluster"), pytest.mark.timeout(900)]
PAGE = (Path(__file__).parents[2] / "docs/application.md").read_text()
WITHOUT_SUDO = 'ssh() { host=$1; shift 2; command ssh -- "$host" "$*"; }; '
"""The lab's `ssh` logs in as root."""
POSTGRES = """
data=/var/lib/postgresql/data; as='setpriv --reuid=65534 --regid=65534 --clear-groups'
if [ ! -e $data/PG_VERSION ]; then
    chown 65534 $data; $as initdb --no-sync --username=$POSTGRES_USER --pwfile=$POSTGRES_PASSWORD_FILE $data
    printf 'local all all trust\\nhost all all all scram-sha-256\\n' > $data/pg_hba.conf
    echo "CREATE DATABASE $POSTGRES_USER" | $as postgres --single -D $data postgres
fi
exec $as postgres -D $data -h '*' -k $data
"""
MANAGE = """#!/bin/sh
query() { PGPASSWORD=$(cat /run/secrets/db_password) psql -h db -U shop -Atqc "$1"; }
case $1 in
migrate) query "CREATE TABLE IF NOT EXISTS events (name text PRIMARY KEY);
    INSERT INTO events VALUES ('schema-$VERSION') ON CONFLICT DO NOTHING" ;;
cleanup) query "INSERT INTO events VALUES ('cleanup')" ;;
list) query "SELECT name FROM events ORDER BY name" ;;
serve) exec httpd -f ;;
esac
"""


def read_block(heading: str, language: str) -> str:
    """Return the first code block of a language after a heading, with the lab's names of the hosts."""
    section = PAGE.partition(f"# {heading}\n")[2]
    return re.sub(r"\bhost(\d)", r"h\1", re.findall(f"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)[0])


def prepare(lab: Operator) -> None:
    """Write the page's files, and an override that supplies what the images of busybox lack."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    variables = {"PATH": f"{programs}:/usr/bin:/bin:/app", "PGHOST": "/var/lib/postgresql/data"}
    app = {"volumes": [*SYSTEM, "./app:/app:ro"], "environment": variables | {"VERSION": "${VERSION}"}}
    command = ["sh", "-ec", POSTGRES.replace("$", "$$")]
    database = {"volumes": SYSTEM, "environment": variables, "command": command, "stop_signal": "SIGINT"}
    files = {
        "compose.yaml": read_block("Run an application", "yaml"),
        "compose.override.yaml": json.dumps({"services": {"db": database, "migrate": app, "web": app}}),
        ".env": read_block("Run an application", "ini"),
        "staging.env": read_block("Run staging beside production", "ini"),
        "app/manage": MANAGE,
    }
    (lab.directory / "app").mkdir()
    for name, text in files.items():
        (lab.directory / name).write_text(text)
    (lab.directory / "app/manage").chmod(0o755)
    for docker in lab.hosts.docker.values():
        for name in ("postgres:17", "shop:1", "shop:2"):
            docker.run("tag", IMAGE, name)


def test_each_recipe_works() -> None:
    with docker_hosts("recipes", "28", hosts=("h1", "h2", "h3")) as hosts:
        lab = Operator(hosts)
        prepare(lab)

        def follow(heading: str, prefix: str = "") -> None:
            print(lab.run_script(prefix + read_block(heading, "sh")))

        def list_events(project: str = PROJECT) -> list[str]:
            return hosts.docker["h1"].run("exec", hosts.docker["h1"].service(project, "web"), "manage", "list").split()

        def edit_variables(old: str, new: str) -> None:
            file = lab.directory / ".env"
            file.write_text(file.read_text().replace(old, new))

        follow("Migrate the database")
        follow("Run staging beside production")
        assert (list_events(), list_events("shop-staging")) == (["schema-1"], ["schema-2"])
        lab.run("--env-file=staging.env", "down")

        edit_variables("VERSION=1", "VERSION=2")
        shutil.copytree(lab.directory, lab.home / "checkout", ignore=shutil.ignore_patterns("*.env"))
        follow("Deploy from CI", "set -a; . ./.env; cd ../checkout; XDG_STATE_HOME=$PWD/../ci; SSH_KEY=; ")
        job = read_block("Schedule a job", "cron").partition(" root ")[2]
        lab.run_script(f"ssh -- h1 '{job}'")
        assert list_events() == ["cleanup", "schema-1", "schema-2"]

        edit_variables("first-secret", "second-secret")
        follow("Rotate a secret")
        assert lab.run("exec", "-T", "web", "cat", "/run/secrets/db_password") == "second-secret"

        follow("Dump the database")
        hosts.docker["h2"].stop()
        hosts.net.lab.kill("h2")
        hosts.net.inside("h2", "ip", "link", "set", "eth0", "down")
        edit_variables("DB_HOST=h2", "DB_HOST=h3")
        follow("Restore it on a new host", WITHOUT_SUDO)
        assert list_events() == ["cleanup", "schema-1", "schema-2"]
