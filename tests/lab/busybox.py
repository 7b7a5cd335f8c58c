"""The files of a container made here: no registry is asked for an image."""

import re
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

from tests.programs import UNPACKED, package_file, program

BUSYBOX = package_file("/usr/bin/busybox")
APPLETS = (
    *("sh", "sleep", "ping", "nslookup", "nc", "ip", "cat", "grep"),
    *("httpd", "wget", "mkdir", "hostname", "tr", "timeout"),
)
SERVE = rb"""#!/bin/sh
# serve [--fixed] NAME [UPSTREAM]...: answer HTTP with NAME and, in brackets, with what each upstream answers.
# --fixed: look the upstream up once, and end if it has no address, as reverse proxies do.
if [ "$1" = --fixed ]; then
    found=$(ping -c1 -W2 "${3%:*}") || exit 1
    found=${found#*(} && set -- "$2" "${found%%)*}"
fi
busybox mkdir -p /www/cgi-bin
{
    echo "#!/bin/sh"
    echo "printf 'Content-Type: text/plain\r\n\r\n$1'"
    shift
    for upstream; do echo "printf '(%s)' \"\$(busybox timeout 5 wget -qO- http://$upstream/)\""; done
} >/www/cgi-bin/index.cgi
busybox chmod +x /www/cgi-bin/index.cgi
exec httpd -f -h /www
"""


def rootfs() -> bytes:
    """Return the files of an image: busybox under all its names."""
    made = BytesIO()
    with tarfile.open(fileobj=made, mode="w") as archive:
        for directory in ("bin", "etc", "proc", "sys", "dev", "tmp"):
            entry = tarfile.TarInfo(directory)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o755
            archive.addfile(entry)
        archive.add(BUSYBOX.resolve(), "bin/busybox")
        for name in APPLETS:
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(link)
        script = tarfile.TarInfo("bin/serve")
        script.size, script.mode = len(SERVE), 0o755
        archive.addfile(script, BytesIO(SERVE))
    return made.getvalue()


def find_libraries(executable: Path) -> dict[str, Path]:
    """Return the shared libraries of a program of this machine, by their paths in a container."""
    search_path = ":".join(map(str, (UNPACKED / "root").glob("usr/lib/*-linux-gnu*")))
    command = [program("ldd"), executable, program("env")]  # Traefik needs the dynamic loader, which ldd omits for it
    listing = subprocess.run(command, env={"LD_LIBRARY_PATH": search_path}, capture_output=True, text=True, check=False)
    libraries = sorted(set(re.findall(r"(/\S+) \(0x", listing.stdout)))
    return {name.removeprefix(str(UNPACKED / "root")): Path(name).resolve() for name in libraries}


def rootfs_with(*executables: Path) -> bytes:
    """Return the files of an image with busybox, and these programs of this machine with their libraries."""
    made = BytesIO(rootfs())
    with tarfile.open(fileobj=made, mode="a", dereference=True) as archive:
        libraries: dict[str, Path] = {}
        for executable in executables:
            archive.add(executable.resolve(), f"bin/{executable.name}")
            libraries |= find_libraries(executable.resolve())
        for name, library in libraries.items():
            archive.add(library, name.lstrip("/"))
    return made.getvalue()
