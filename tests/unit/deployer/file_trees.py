"""A directory with all that a copy can lose, and a description to compare it by."""

import os
import stat
import struct
from pathlib import Path

HOLE_BYTES = 64 << 20
_ANY = 0xFFFFFFFF
_ACL_ENTRIES = ((0x01, 7, _ANY), (0x02, 5, 1), (0x04, 5, _ANY), (0x10, 5, _ANY), (0x20, 0, _ANY))
"""The owner, the user with uid 1, the group, the mask and the others."""
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in _ACL_ENTRIES)
NET_BIND_SERVICE = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)


def fill_tree(root: Path) -> None:
    (root / "shared/empty").mkdir(parents=True)
    for name in ("program", ".hidden", "-a $b\nc", os.fsdecode(b"\xff"), "shared/no acl", "deleted later"):
        (root / name).write_bytes(os.fsencode(name))
    with (root / "sparse").open("wb") as file:
        file.seek(HOLE_BYTES)
        file.write(b"end")
    (root / "link").symlink_to("/nowhere")
    (root / "hard link").hardlink_to(root / ".hidden")
    os.mkfifo(root / "fifo")
    os.mknod(root / "socket", stat.S_IFSOCK | 0o600)
    for path, owner, mode in ((root, 999, 0o750), (root / "program", 70000, 0o4711), (root / "shared", 5, 0o3750)):
        os.chown(path, owner, owner + 1)
        path.chmod(mode)
    os.setxattr(root, "user.note", b"\0binary")
    os.setxattr(root / "program", "security.capability", NET_BIND_SERVICE)
    os.setxattr(root / "sparse", "system.posix_acl_access", ACL)
    os.setxattr(root / "shared", "system.posix_acl_default", ACL)


def describe_tree(root: Path) -> dict[str, tuple]:
    """Return the attributes and the content of each entry but the sockets, which no process listens on."""
    entries = {}
    for path in (root, *root.rglob("*")):
        status = path.lstat()
        xattrs = {
            name: os.getxattr(path, name, follow_symlinks=False) for name in os.listxattr(path, follow_symlinks=False)
        }
        attributes = (status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, status.st_nlink, xattrs)
        if stat.S_ISREG(status.st_mode):
            has_holes = status.st_blocks * 512 < status.st_size / 2
            attributes += (has_holes, hash(path.read_bytes()))
        if not stat.S_ISSOCK(status.st_mode):
            entries[str(path.relative_to(root))] = (*attributes, path.is_symlink() and path.readlink())
    return entries
