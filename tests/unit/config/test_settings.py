"""The router's options: what is wrong is found before anything starts, in one line."""

import pytest

from weave.config.settings import parse_settings, strip_password_argument
from weave.errors import LocalError
from weave.ipam.bootstrap.modes import ConsensusMode, ObserverMode, SeedMode
from weave.mesh.limits import MAX_ADDRESSES

MANY_SUBNETS = ["--trusted-subnets", ",".join(f"10.{number}.0.0/16" for number in range(MAX_ADDRESSES + 1))]
MANY_ADDRESSES = [f"--advertise-address=192.0.2.{number}" for number in range(MAX_ADDRESSES + 1)]


def parse(*words, **environ):
    return parse_settings(words, environ)


def test_defaults_are_those_of_weave():
    settings = parse()
    assert (list(map(str, settings.ipalloc_range)), settings.port) == (["10.32.0.0/12"], 6783)
    assert settings.ipalloc_default_subnet == settings.ipalloc_range
    assert settings.dns_domain == "weave.local."
    assert settings.passwords == ()
    assert not settings.expect_npc
    assert settings.metrics_addr == ("127.0.0.1", 6782)


@pytest.mark.parametrize(
    ("words", "mode"),
    [
        ([], ConsensusMode(1)),
        (["a", "b"], ConsensusMode(3)),
        (["a", "a"], ConsensusMode(2)),
        (["--ipalloc-init=consensus=5"], ConsensusMode(5)),
        (["--ipalloc-init=observer"], ObserverMode()),
        (
            ["--ipalloc-init", "seed=02:00:00:00:00:02,02:00:00:00:00:01"],
            SeedMode(("02:00:00:00:00:01", "02:00:00:00:00:02")),
        ),
    ],
)
def test_the_first_division(words, mode):
    assert parse(*words).ipalloc_init == mode


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--ipalloc-init=magic"], "--ipalloc-init"),
        (["--ipalloc-init=consensus=0"], "--ipalloc-init"),
        (["--ipalloc-init=seed=h1"], "not a peer name"),
        (["--ipalloc-range=10.0.0.1/8"], "host bits"),
        (["--ipalloc-range=10.0.0.0/31"], "too small"),
        (["--port=0"], "--port"),
        (["--port=70000"], "--port"),
        (["--ipalloc-default-subnet=192.168.0.0/24"], "does not lie in"),
        (["--mtu=100"], "--mtu"),
        (["--trusted-subnets=lan"], "not a subnet"),
        (["--metrics-addr=here"], "--metrics-addr"),
        (["--password-file=/nonexistent/file"], "cannot read"),
        (["--conn-limit=1"], "--conn-limit"),
        (["--password=a", "--password-file=b"], "not both"),
        (["--nickname=a\nb"], "--nickname"),
        (["--ipalloc-range=10.0.0.0/16,10.1.0.0/16"], "two ranges of one family"),
        (["--ipalloc-default-subnet=fd00::/64"], "does not lie in"),
        (["--ipalloc-range="], "or 'none'"),
        (["--ipalloc-range", " , "], "or 'none'"),
        (["--password="], "--password is empty"),
        (["--password", " "], "--password is empty"),
        (MANY_SUBNETS, "--trusted-subnets has 33 values"),
        (["--direct-subnets=10.0.0.0/8", "--ipalloc-range=none"], "--direct-subnets needs an --ipalloc-range"),
        (MANY_ADDRESSES, "--advertise-address has 33 values"),
        (["--dns-address=10.32.0.53"], "in the container range"),
        (["--dns-address=169.254.1.1,fd00::1"], "of one family"),
        (["--dns-address=169.254.1.1,169.254.1.1"], "of one"),
        (["--dns-ttl=2147483648"], "the maximum is 2147483647s"),
        (["--dns-ttl=-1"], "the minimum is 0s"),
        (["--vxlan-port=65535"], "from 1 to 65534"),
        (["--vxlan-port=6783"], "UDP ports 6783 to 6784"),
        (["--port=6785"], "UDP ports 6784 to 6785"),
        (["--mtu=65486"], "from 576 to 65485"),
        (["--bridge=toolongbridgename1"], "not a valid interface name"),
        (["--bridge=a/b"], "not a valid interface name"),
        (["--bridge="], "not a valid interface name"),
        (["--bridge=vxlan-6784"], "another weave device"),
        (["--bridge=weave-wg"], "another weave device"),
        (["--bridge=vethwe1"], "another weave device"),
        (["--ipalloc-init=consensus=8193"], "up to 8192 hosts"),
        (["--host=224.0.0.1"], "multicast"),
        (["--advertise-address=ff02::1"], "multicast"),
        (["--advertise-address=0.0.0.0"], "is not routable"),
    ],
)
def test_invalid_settings_are_refused_with_a_message(words, says):
    with pytest.raises(LocalError, match=says):
        parse(*words)


@pytest.mark.parametrize(
    ("range_", "says"),
    [
        ("127.0.0.0/8", "loopback"),
        ("127.64.0.0/10", "loopback"),
        ("224.0.0.0/8", "multicast"),
        ("0.0.0.0/0", "no cont"),
        ("0.0.0.0/1", "no container can have"),
        ("0.1.0.0/16", "this host itself"),
        ("::/0", "no container can have"),
        ("::/64", "this host itself"),
        ("fe80::/64", "the link alone"),
        ("ff00::/64", "multicast"),
        ("fe00::/8", "the link"),
        ("255.255.255.0/24", "broadcast"),
        ("::ffff:10.0.0.0/112", "IPv4 in IPv6"),
        ("10.0.0.0/16,ff02::/64", "multicast"),
    ],
)
def test_a_range_of_addresses_that_no_container_can_have_is_refused(range_, says):
    with pytest.raises(LocalError, match=says):
        parse("--ipalloc-range", range_)


def test_the_last_values_that_work_are_taken():
    settings = parse(
        "--dns-ttl=2147483647",
        "--vxlan-port=65534",
        "--mtu=65485",
        "--bridge=fifteen-letters",
        "--ipalloc-init=consensus=8192",
        "--port=65532",
    )
    assert (settings.dns_ttl, settings.vxlan_port, settings.mtu) == (2147483647, 65534, 65485)
    assert parse("--port=6787").port == 6787


def test_as_many_addresses_and_subnets_as_peers_take_in_are_fine_and_count_once():
    subnets = ",".join(MANY_SUBNETS[1].split(",")[1:] * 2)
    settings = parse("--trusted-subnets", subnets, *MANY_ADDRESSES[1:], *MANY_ADDRESSES[1:])
    assert (len(settings.trusted_subnets), len(settings.advertise_address)) == (MAX_ADDRESSES, MAX_ADDRESSES)


def test_ranges_of_both_families_stand_in_one_order():
    settings = parse("--ipalloc-range=fd00:32::/64,10.40.0.0/16", "--ipalloc-default-subnet=10.40.1.0/24")
    assert list(map(str, settings.ipalloc_range)) == ["10.40.0.0/16", "fd00:32::/64"]
    assert list(map(str, settings.ipalloc_default_subnet)) == ["10.40.1.0/24", "fd00:32::/64"]
    assert parse("--ipalloc-range=none").ipalloc_range == ()


def test_passwords_come_from_option_file_or_environment(tmp_path):
    (tmp_path / "new").write_text("new\n")
    (tmp_path / "old").write_text("old\n")
    assert parse("--password=x", WEAVE_PASSWORD="y").passwords == ("x",)
    assert parse(WEAVE_PASSWORD="y").passwords == ("y",)
    assert parse(f"--password-file={tmp_path / 'new'}", f"--accept-password-file={tmp_path / 'old'}").passwords == (
        "new",
        "old",
    )


@pytest.mark.parametrize(
    "saved",
    [b"s\xc3\xa9cret\n", b"\xef\xbb\xbfs\xc3\xa9cret\r\n", "sécret\r\n".encode("utf-16"), " sécret \n\n".encode()],
)
def test_a_password_is_the_same_however_its_file_was_saved(tmp_path, saved):
    (tmp_path / "password").write_bytes(saved)
    assert parse(f"--password-file={tmp_path / 'password'}").passwords == ("sécret",)


@pytest.mark.parametrize(
    ("saved", "cause"),
    [
        *[("secret\n".encode(encoding), "NUL characters") for encoding in ("utf-16-le", "utf-16-be", "utf-32")],
        ("secret\n".encode("utf-16")[:-1], "line 1 has a character that is not valid UTF-16"),
        ("sécret\n".encode("latin-1"), "line 1 has a character that is not valid UTF-8"),
        (b"\xef\xbb\xbfa\n\xe9", "line 2 has a character that is not valid UTF-8"),
    ],
)
def test_a_password_file_in_another_encoding_is_refused(tmp_path, saved, cause):
    (tmp_path / "password").write_bytes(saved)
    with pytest.raises(LocalError, match=f"cannot read the password file .*{cause}.*save the file as UTF-8"):
        parse(f"--password-file={tmp_path / 'password'}")


def test_a_password_never_shows_in_a_repr():
    assert "secret" not in repr(parse("--password=secret"))


def test_a_password_is_split_off_the_arguments():
    assert strip_password_argument(["a", "--password", "x", "b"]) == (["a", "b"], "x")
    assert strip_password_argument(["--password=x"]) == ([], "x")
    assert strip_password_argument(["a"]) == (["a"], None)
    assert strip_password_argument(["--password", "-", "a"]) == (["a"], "-")


@pytest.mark.parametrize(
    "words", [["--password"], ["a", "--password", "--port", "7000"], ["--password", "--password=x"]]
)
def test_a_password_whose_word_is_missing_is_wrong_usage(words, capsys):
    kept, _ = strip_password_argument(words)
    with pytest.raises(SystemExit) as ended:
        parse(*kept)
    assert ended.value.code == 2
    assert "--password: expected one argument" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--password", ""], "empty"),
        (["--password=", "a"], "empty"),
        (["--password=x", "--password-file=f"], "not both"),
        (["--password-file", "f", "a", "--password", "x"], "not both"),
    ],
)
def test_a_password_that_opens_the_mesh_or_loses_another_is_refused(words, says):
    with pytest.raises(LocalError, match=says):
        strip_password_argument(words)


def test_invalid_arguments_are_reported_in_one_line(capsys):
    with pytest.raises(SystemExit) as ended:
        parse("--bogus")
    assert ended.value.code == 2
    assert capsys.readouterr().err == (
        "weave router: unrecognized arguments: --bogus; `weave router --help` lists the options\n"
    )


def test_an_empty_password_in_the_environment_is_refused_unless_a_file_gives_another(tmp_path):
    (tmp_path / "file").write_text("x\n")
    with pytest.raises(LocalError, match="WEAVE_PASSWORD is empty"):
        parse(WEAVE_PASSWORD="")
    assert parse(f"--password-file={tmp_path / 'file'}", WEAVE_PASSWORD="").passwords == ("x",)


@pytest.mark.parametrize(
    ("words", "variable", "expected"),
    [
        ([], "", True),
        ([], " On\r", True),
        ([], "0", False),
        (["--flow-cache"], "off", True),
        (["--no-flow-cache"], "on", False),
        (["--no-flow-cache", "--flow-cache"], "", True),
    ],
)
def test_the_flow_cache_option_overrides_its_variable(words, variable, expected):
    assert parse(*words, WEAVE_FLOW_CACHE=variable).flow_cache is expected


def test_an_invalid_flow_cache_variable_is_refused():
    with pytest.raises(LocalError, match="WEAVE_FLOW_CACHE=maybe should be on or off"):
        parse(WEAVE_FLOW_CACHE="maybe")


def test_the_bgp_hold_time_has_the_limits_of_the_protocol():
    assert (parse().bgp_hold_time_s, parse("--bgp-hold-time=3s").bgp_hold_time_s) == (30, 3)
    for text, reason in {
        "0": "minimum is 3s",
        "2": "minimum is 3s",
        "65536": "maximum is 65535s",
        "x": "valid",
    }.items():
        with pytest.raises(LocalError, match=f"--bgp-hold-time .*{reason}"):
            parse(f"--bgp-hold-time={text}")


def test_durations_take_units():
    settings = parse("--bgp-hold-time=2m", "--dns-ttl=1h")
    assert (settings.bgp_hold_time_s, settings.dns_ttl) == (120, 3600)
