"""Proves that a cut loses what was not synced, and nothing else. Without that, any program would pass."""

import mmap
import os

from disks import MIB
from errors import RigError
from hosts import Hosts

HOST = 1
OLD = b"\1" * MIB
NEW = b"\2" * MIB


def prove(hosts: Hosts) -> None:
    if _after_cut(hosts, OLD, os.O_SYNC) != OLD:
        raise RigError("a cut has lost a write that was synced")
    if _after_cut(hosts, NEW, 0) != OLD:
        raise RigError("a cut has kept a write that was only in the page cache")
    torn = _after_cut(hosts, NEW, os.O_DIRECT)
    # Btrfs writes to other places, which count only after a sync.
    expected = {*OLD} if hosts.disks.file_system == "btrfs" else {*OLD, *NEW}
    if set(torn) != expected:
        raise RigError("a cut has not torn a write that was in the cache of the disk")
    (hosts.path(HOST) / "proof").unlink()
    hosts.torn_disks = 0


def _after_cut(hosts: Hosts, data: bytes, flags: int) -> bytes:
    """Writes to a file, cuts the power, and returns what the file has then."""
    path = hosts.path(HOST) / "proof"
    file = os.open(path, os.O_CREAT | os.O_WRONLY | flags)
    # O_DIRECT needs memory that is aligned.
    with mmap.mmap(-1, len(data)) as aligned:
        aligned.write(data)
        os.write(file, aligned)
    os.close(file)
    hosts.switch_off([HOST])
    hosts.boot([HOST], grain=4096, keep_percent=50)
    return path.read_bytes() if path.exists() else b""
