"""Repeats something that a host does from the same state, so that a cut can strike in each of its flushes."""

import itertools
import random
import shutil
import struct
from collections.abc import Callable, Iterator

import system
from cluster import Cluster
from errors import RigError

# A record of RocksDB's logs has a checksum, a length and a type (db/log_format.h). Its second sector was lost.
TORN_RECORD = struct.pack("<IHB", 0x5EED5EED, 200, 1) + b"\1" * 60 + bytes(140)
# The files that RocksDB appends to.
APPENDED_FILES = ["*.log", "MANIFEST-*[0-9]"]


class SavedHost:
    """A copy of the data directory of a host that is on, and whose daemon is not running."""

    def __init__(self, cluster: Cluster, host: int) -> None:
        self._disks = cluster.hosts.disks
        self._host = host
        self._original = cluster.data_dir(host)
        self._copy = cluster.hosts.folder / "saved"
        system.run("cp", "-a", self._original, self._copy)

    def tear(self, seed: int) -> str:
        """Appends a torn record to a file of the copy, as real cuts do only now and then. Returns a description."""
        pattern = APPENDED_FILES[(seed - 1) % len(APPENDED_FILES)]
        files = sorted((self._copy / "metadata" / "log").glob(pattern))
        if not files:
            raise RigError(f"the metadata has no file {pattern}")
        with files[-1].open("ab") as file:
            file.write(TORN_RECORD)
        return f"a torn {files[-1].name}"

    def restore(self) -> None:
        shutil.rmtree(self._original)
        system.run("cp", "-a", self._copy, self._original)
        system.run("sync", "--file-system", self._original)

    def flushes_of(self, work: Callable[[], object], dice: random.Random) -> Iterator[int]:
        """Does the work once. Returns the numbers of its flushes in random order, again and again."""
        self.restore()
        before = self._disks.flushes(self._host)
        work()
        numbers = list(range(1, self._disks.flushes(self._host) - before + 1))
        if not numbers:
            raise RigError("there is no flush to cut")
        dice.shuffle(numbers)
        return itertools.cycle(numbers)
