"""The text of a policy label. Allowed: a policy that isolates its container, with printable problems."""

from weave.model.containers.labels import COMPOSE_PROJECT, check_labels
from weave.model.containers.policy_labels import POLICY_LABELS, encode_policy_labels
from weave.npc.policy.model import LocalNetworks, Pod
from weave.npc.policy.parsing.label_policies import SUBJECT_LABEL, parse_label_policy


def target(data: bytes) -> None:
    texts = dict.fromkeys(POLICY_LABELS, data.decode(errors="surrogateescape"))
    labels = check_labels(encode_policy_labels({**texts, COMPOSE_PROJECT: "shop", SUBJECT_LABEL: "db"}))
    policy = parse_label_policy(Pod("shop", "db", labels, ()), LocalNetworks("h1", ()))
    assert policy.ingress is not None
    assert policy.egress is not None
    assert all(rule.peers for rule in (*policy.ingress, *policy.egress))
    assert all(problem.isprintable() for problem in policy.problems)


SEEDS: list[bytes] = [
    b"web:6379, backup, blog/web:8000-8010/udp",
    b"@internet, @internet:443/udp",
    b"api.example.org:443, *.example.org",
    b"10.0.0.0/8:53/udp, 192.0.2.1, fd00::/64:80, [fd00::1]:80",
]
