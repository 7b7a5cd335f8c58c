"""Nodes of k3s and RKE2 have no reference plugins (k3s-io/k3s#219, rancher/rke2#7981)."""

import pytest

from weave.kube.node.cni.cni_install import CniPaths, find_missing_file, find_portmap_directory, install, purge
from weave.kube.node.cni.portmap import query_portmap_cni_versions


@pytest.fixture
def paths(tmp_path):
    for name in ("weave-net", "loopback", "portmap"):
        (tmp_path / name).write_text(f"shipped {name}")
    (tmp_path / "bin").mkdir()
    return CniPaths(tmp_path / "weave-net", tmp_path / "bin", tmp_path / "net.d", tmp_path)


def install_plugins(paths):
    install(paths, hairpin=True, portmap_versions=None)


@pytest.mark.needs("/usr/lib/cni/portmap")
async def test_the_installed_portmap_runs(paths):
    install_plugins(CniPaths(paths.plugin_source, paths.bin_dir, paths.conf_dir))
    assert "1.0.0" in await query_portmap_cni_versions(paths.bin_dir)


def test_plugins_of_the_node_are_neither_replaced_nor_removed(paths):
    (paths.bin_dir / "loopback").write_text("own")
    (paths.bin_dir / "portmap").symlink_to("/only/on/the/node")
    install_plugins(paths)
    assert find_portmap_directory(paths) == paths.bin_dir
    assert find_missing_file(paths) is None
    purge(paths)
    assert (paths.bin_dir / "loopback").read_text() == "own"
    assert (paths.bin_dir / "portmap").is_symlink()


def test_plugins_of_weave_are_updated_and_purged(paths):
    assert find_portmap_directory(paths) == paths.reference_source
    install_plugins(paths)
    (paths.reference_source / "portmap").write_text("newer")
    install_plugins(paths)
    assert (paths.bin_dir / "weave-plugins" / "portmap").read_text() == "newer"
    purge(paths)
    assert not [*paths.bin_dir.iterdir()]


@pytest.mark.parametrize("name", ["loopback", "weave-plugins/portmap", "weave-plugins/ld.so"])
def test_a_deleted_file_is_noticed(paths, name):
    install_plugins(paths)
    (paths.bin_dir / name).unlink()
    assert find_missing_file(paths) == paths.bin_dir / name
