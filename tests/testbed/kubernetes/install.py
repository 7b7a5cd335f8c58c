"""Install the programs of a Kubernetes version from conda-forge and Debian, and build the images of test pods."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.programs import MACHINE_PATH, PROJECT, UNPACKED, package_file
from tests.testbed.kubernetes.config import OLDEST, ClusterConfig
from tests.testbed.kubernetes.images import write_images

DEADLINE_S = 900
CONDA_PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet", "kubectl")
CONTAINERD_PROGRAMS = ("containerd", "containerd-shim-runc-v2", "ctr")


def images_directory(config: ClusterConfig) -> Path:
    return config.programs.with_name("images")


def install(config: ClusterConfig) -> None:
    """Fill `config.programs` and the directory of images. Packages that are already installed are not downloaded."""
    prefix = config.programs.with_name("conda")
    _run_script("programs.sh", "kubernetes")
    packages = (f"kubernetes-server={config.version}", f"kubernetes-client={config.version}", "coredns")
    _run_script("conda.sh", str(prefix), *packages)
    shutil.rmtree(config.programs, ignore_errors=True)
    config.programs.mkdir(parents=True)
    for name in CONDA_PROGRAMS:
        (config.programs / name).symlink_to(prefix / "bin" / name)
    shutil.copy(package_file("/usr/bin/etcd"), config.programs)
    if config.has_user_namespaces:
        _run_script("conda.sh", str(config.runc_prefix), "runc")
        (config.programs / "runc").symlink_to(config.runc_prefix / "bin" / "runc")
    for name in CONTAINERD_PROGRAMS:
        shutil.copy(_containerd_program(config, name), config.programs)
    write_images(images_directory(config), prefix / "bin" / "coredns")


def _containerd_program(config: ClusterConfig, name: str) -> Path:
    """Return a program of containerd 2, which uses CNI 1.1, or of containerd 1.6 for the oldest Kubernetes."""
    suite = "bookworm" if config.version == OLDEST else "sid"
    return UNPACKED / f"{suite}+containerd" / "usr" / "bin" / name


def _run_script(name: str, *args: str) -> None:
    environment = {**os.environ, "PATH": MACHINE_PATH}
    subprocess.run([PROJECT / "scripts" / name, *args], env=environment, check=True, timeout=DEADLINE_S)
