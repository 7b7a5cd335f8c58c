"""The DNS of the machine `internet`: a resolver, and Knot as the DNS provider of the example's domain."""

from pathlib import Path

from tests.lab.wan.underlay import INTERNET_IP, VPS_PUBLIC_IP

DOMAIN = "home.example.com"
FORBIDDEN_IP = "198.51.100.54"
"""The IP of example.net, which the container of `feeds` must not reach."""
PROVIDER_IP = "198.51.100.55"
PUBLIC_NAMES = {
    "vps.example.com": VPS_PUBLIC_IP,
    "ns.example.com": PROVIDER_IP,
    "example.org": INTERNET_IP,
    "example.net": FORBIDDEN_IP,
}
DNSMASQ = "exec dnsmasq -k --conf-file=/dev/null --pid-file= --user=root --no-resolv --no-hosts"
RESOLVER = (
    f"{DNSMASQ} --bind-interfaces --listen-address={INTERNET_IP} --cache-size=0 --local=/#/ "
    f"--server=/{DOMAIN}/{PROVIDER_IP} "
) + " ".join(f"--host-record={name},{address}" for name, address in PUBLIC_NAMES.items())
PROVIDER_ENVIRONMENT = f"DNS_PROVIDER=rfc2136\nRFC2136_NAMESERVER={PROVIDER_IP}\n"
ZONE = f"""\
@ 300 SOA ns.example.com. admin.example.com. 1 3600 600 86400 300
@ 300 NS ns.example.com.
* 300 A {VPS_PUBLIC_IP}
"""
KNOT_CONFIGURATION = """\
server:
    listen: {address}
    rundir: {directory}
database:
    storage: {directory}
acl:
  - id: challenge
    action: update
    update-type: TXT
zone:
  - domain: {domain}
    file: {directory}/zone
    acl: challenge
    journal-content: none
"""


def prepare_provider(directory: Path) -> str:
    """Write Knot's files into a new directory, and return the command that runs Knot."""
    directory.mkdir()
    (directory / "zone").write_text(ZONE)
    configuration = KNOT_CONFIGURATION.format(address=PROVIDER_IP, directory=directory, domain=DOMAIN)
    (directory / "knot.conf").write_text(configuration)
    return f"exec knotd --config {directory}/knot.conf >&2"
