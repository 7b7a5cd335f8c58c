import json
import stat

import pytest

from tests.testbed import weave_net
from weave.errors import EnvironmentFailure
from weave.kube.node.cni import cni_install
from weave.kube.node.cni.cni_install import CONFLIST, PLUGINS, SEAL, CniPaths, remove_configuration

ALL = ("0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0")


def install(paths, *, hairpin, portmap_versions=None):
    return cni_install.install(paths, hairpin=hairpin, portmap_versions=portmap_versions)


@pytest.fixture
def paths(tmp_path):
    source = tmp_path / "image" / "weave-net"
    source.parent.mkdir()
    source.write_bytes(b"\x7fELF")
    return CniPaths(source, tmp_path / "bin", tmp_path / "net.d", source.parent)


def configured(paths):
    document = json.loads((paths.conf_dir / CONFLIST).read_text())
    document.pop(SEAL, None)
    return document


def test_plugins_and_configuration_are_put_in_place(paths):
    assert install(paths, hairpin=True)
    for plugin in PLUGINS:
        path = paths.bin_dir / plugin
        assert path.read_bytes() == b"\x7fELF"
        assert stat.S_IMODE(path.stat().st_mode) == 0o755
    capabilities = {"bandwidth": True, "ips": True, "mac": True, "dns": True, "aliases": True}
    assert configured(paths) == {
        "cniVersion": "1.0.0",
        "cniVersions": ["0.4.0", "1.0.0", "1.1.0"],
        "name": "weave",
        "plugins": [{"type": "weave-net", "hairpinMode": True, "podNames": True, "capabilities": capabilities}],
    }
    assert sorted(path.name for path in paths.conf_dir.iterdir()) == [CONFLIST]


def test_portmap_is_chained_where_it_is_installed(paths):
    install(paths, hairpin=True, portmap_versions=ALL)
    assert configured(paths)["plugins"][1] == {"type": "portmap", "capabilities": {"portMappings": True}, "snat": True}


@pytest.mark.parametrize(
    ("knows", "version", "offered"),
    [
        (ALL, "1.0.0", ["0.4.0", "1.0.0", "1.1.0"]),
        (ALL[:-1], "1.0.0", ["0.4.0", "1.0.0"]),  # Debian 12
        (ALL[:-2], "0.4.0", ["0.4.0"]),
        (("1.1.0",), "1.1.0", ["1.1.0"]),
        (ALL[:-3], "0.3.1", None),
        ((), "1.0.0", None),  # it could not be asked
    ],
)
def test_only_versions_that_portmap_supports_are_offered(paths, knows, version, offered):
    install(paths, hairpin=True, portmap_versions=knows)
    document = configured(paths)
    assert (document["cniVersion"], document.get("cniVersions")) == (version, offered)


def test_running_program_is_replaced_and_not_written_into(paths):
    install(paths, hairpin=True)
    before = (paths.bin_dir / "weave-net").stat().st_ino
    install(paths, hairpin=True)
    assert (paths.bin_dir / "weave-net").stat().st_ino == before
    paths.plugin_source.write_bytes(b"new")
    with (paths.bin_dir / "weave-net").open("rb") as old:
        install(paths, hairpin=True)
        assert old.read() == b"\x7fELF"
    assert (paths.bin_dir / "weave-net").read_bytes() == b"new"


def test_edited_configuration_is_kept_and_generated_one_follows_the_options(paths):
    install(paths, hairpin=True)
    install(paths, hairpin=False)
    assert configured(paths)["plugins"][0]["hairpinMode"] is False
    (paths.conf_dir / CONFLIST).write_text("{}")
    assert not install(paths, hairpin=True)
    assert configured(paths) == {}
    assert not remove_configuration(paths)


def test_edit_that_is_not_json_is_kept_and_reported(paths):
    install(paths, hairpin=True)
    (paths.conf_dir / CONFLIST).write_text('{"name": ')
    with pytest.raises(EnvironmentFailure, match="not valid JSON"):
        install(paths, hairpin=True)
    assert (paths.conf_dir / CONFLIST).read_text() == '{"name": '


def test_configuration_of_another_release_is_replaced_unless_edited(paths, monkeypatch):
    install(paths, hairpin=True)
    monkeypatch.setattr(cni_install, "CNI_VERSION", "0.4.0")
    assert install(paths, hairpin=True)
    path = paths.conf_dir / CONFLIST
    assert configured(paths)["cniVersion"] == "0.4.0"
    path.write_text(path.read_text().replace('"hairpinMode": true', '"hairpinMode": false'))
    assert not install(paths, hairpin=True)
    assert configured(paths)["plugins"][0]["hairpinMode"] is False


def test_only_an_unedited_configuration_is_withdrawn(paths):
    install(paths, hairpin=True)
    (paths.conf_dir / "10-other.conf").touch()
    assert remove_configuration(paths)
    assert not remove_configuration(paths)
    assert [path.name for path in paths.conf_dir.iterdir()] == ["10-other.conf"]


def test_missing_plugin_is_an_error(paths):
    paths.plugin_source.unlink()
    with pytest.raises(EnvironmentFailure, match="--cni-source"):
        install(paths, hairpin=True)


@pytest.mark.parametrize("version", ['"0.3.0"', '"1.0.0", "disableCheck": true'])
def test_the_files_of_weave_net_are_replaced(paths, version):
    paths.bin_dir.mkdir()
    paths.conf_dir.mkdir()
    for name in ("weave-plugin-2.8.1", "weave-plugin-notes"):
        (paths.bin_dir / name).touch()
    (paths.bin_dir / "weave-net").symlink_to("weave-plugin-2.8.1")
    (paths.conf_dir / CONFLIST).write_text(weave_net.CONFLIST.replace('"0.3.0"', version))
    (paths.conf_dir / "10-weave.conf").write_text('{"name": "weave", "type": "weave-net", "hairpinMode": true}')
    assert install(paths, hairpin=True)
    assert {path.name for path in paths.bin_dir.iterdir()} == {*PLUGINS, "weave-plugin-notes"}
    assert [path.name for path in paths.conf_dir.iterdir()] == [CONFLIST]


def test_an_edited_configuration_of_weave_net_stays(paths):
    paths.conf_dir.mkdir()
    (paths.conf_dir / CONFLIST).write_text(weave_net.CONFLIST.replace('"snat": true', '"snat": false'))
    assert not install(paths, hairpin=True)
