"""Real file systems on the disks of disk.c, which forget and tear what was not flushed."""

import subprocess
import threading
from collections.abc import Iterable
from pathlib import Path

import system
from errors import RigError

MIB = 1 << 20
FLUSH_MS = 3

MKFS = {
    "ext4": "mkfs.ext4 -qF -b 4096 -m 0 -N 4096 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0",
    "xfs": "mkfs.xfs -qfK",
    "btrfs": "mkfs.btrfs -qfK",
}


class Disks:
    """Disks are numbered like their hosts. A process can have only one such set, and must create it before any thread."""

    def __init__(self, program: Path, folder: Path, size: int, file_system: str, sector: int) -> None:
        self.file_system = file_system
        self.sector = sector
        self._folder = folder
        self._lock = threading.Lock()
        folder.mkdir()
        system.isolate_mounts()
        # In its own session, it still answers after Ctrl-C, while the file systems are unmounted.
        self._server = subprocess.Popen(
            [program, folder, str(size)],
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        self._read_answer()
        # A FUSE server never ends if it is the last process in a namespace with file systems on its own files.
        system.isolate_mounts()

    def close(self) -> None:
        system.run("umount", "--lazy", self._folder)
        self._server.communicate()

    def mount(self, disk: int, path: Path, *, erase: bool = False) -> None:
        device = system.run("losetup", "--find", "--show", "--sector-size", self.sector, self._folder / str(disk))
        try:
            if erase:
                system.run(*MKFS[self.file_system].split(), device)
            path.mkdir(exist_ok=True)
            system.run("mount", "-t", self.file_system, "-o", "noatime,nodiscard", device, path)
        finally:
            # That takes effect when it is unmounted.
            system.run("losetup", "--detach", device)

    def cut(self, disks: Iterable[int], flush: int, within: float) -> int:
        """The disks hang in that one of their next flushes, or after `within` seconds. Returns how many have begun."""
        [begun] = self._ask("cut", _bits(disks), flush, round(1000 * within))
        return begun

    def drain(self, disks: Iterable[int]) -> None:
        """Disks that hang answer again, but keep nothing."""
        self._ask("drain", _bits(disks))

    def boot(self, disk: int, seed: int, grain: int, keep_percent: int) -> tuple[int, int]:
        """Returns how many of the bytes that were not flushed it has kept, and how many it has lost."""
        kept, lost = self._ask("boot", disk, seed, grain, keep_percent)
        return kept, lost

    def flushes(self, disk: int) -> int:
        [count] = self._ask("flushes", disk)
        return count

    def set_flush_time(self, disk: int, milliseconds: int = FLUSH_MS) -> None:
        self._ask("slow", disk, 1000 * milliseconds)

    def fail_writes(self, disk: int, count: int) -> None:
        """So many of the next writes of a volume's pages fail."""
        self._ask("fail", disk, count)

    def _ask(self, command: str, *arguments: int) -> list[int]:
        with self._lock:
            print(command, *arguments, file=self._server.stdin, flush=True)
            return [int(word) for word in self._read_answer().split()]

    def _read_answer(self) -> str:
        assert self._server.stdout
        line: str = self._server.stdout.readline()
        if not line:
            raise RigError("the FUSE server of the disks has ended")
        return line


def _bits(disks: Iterable[int]) -> int:
    return sum(1 << disk for disk in disks)
