"""Hosts whose power can be cut. Each is a disk, and the processes that end with it."""

import random
import shutil
import subprocess
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO

import system
from disks import MIB, Disks

# The client has the credentials and runs the NBD server. The hosts in between run a daemon each.
CLIENT = 0
NAS = 7

Process = subprocess.Popen[str]


class Hosts:
    def __init__(self, disks: Disks, folder: Path, logs: Path, peers: int, dice: random.Random) -> None:
        self.disks = disks
        self.folder = folder
        self.logs = logs
        self.peers = list(range(1, peers + 1))
        self.all = [CLIENT, *self.peers, NAS]
        # It stands for the client's /dev/shm.
        self.memory = folder / "memory"
        self.cuts = 0
        self.cuts_in_flush = 0
        self.torn_disks = 0
        self._dice = dice
        self._lock = threading.Lock()
        # The hosts that are on.
        self._processes: dict[int, list[Process]] = {}
        self.memory.mkdir(0o700)

    def path(self, host: int) -> Path:
        """Where its disk is mounted."""
        return self.folder / str(host)

    def is_on(self, host: int) -> bool:
        return host in self._processes

    def note(self, event: str) -> None:
        """Adds to the log of events, with the time as the programs print it."""
        with (self.logs / "events.log").open("a") as log:
            now = time.time()
            print(f"{time.strftime('%T', time.gmtime(now))}.{int(now % 1 * 1000):03} {event}", file=log)

    def erase(self) -> None:
        """Afterwards all hosts are on, with empty disks."""
        self.switch_off(self.all)
        for host in self.all:
            self.disks.boot(host, seed=0, grain=MIB, keep_percent=0)
            self.disks.mount(host, self.path(host), erase=True)
            self.disks.set_flush_time(host)
            self._processes[host] = []

    def cut(self, hosts: Iterable[int], flush: int = 0, within: float = 10) -> None:
        """Cuts the power at once, or in that one of the next flushes of these hosts, but `within` seconds."""
        struck = sorted(hosts)
        begun = self.switch_off(struck, flush, within)
        self.cuts += 1
        self.cuts_in_flush += 0 < flush <= begun
        self.note(f"cut the hosts {struck} after {begun} of {flush} flushes")

    def switch_off(self, hosts: Iterable[int], flush: int = 0, within: float = 0) -> int:
        """A cut that is not counted. Returns how many flushes have begun."""
        struck = [host for host in hosts if self.is_on(host)]
        begun = self.disks.cut(struck, flush, within)
        with self._lock:
            processes = [process for host in struck for process in self._processes.pop(host)]
        for process in processes:
            process.kill()
        # A process does not end while it waits for its disk.
        self.disks.drain(struck)
        for process in processes:
            process.wait()
        for host in struck:
            system.run("umount", self.path(host))
        if CLIENT in struck:
            shutil.rmtree(self.memory)
            self.memory.mkdir(0o700)
        return begun

    def boot(self, hosts: Iterable[int], grain: int | None = None, keep_percent: int | None = None) -> list[int]:
        """Switches on those that are off, and returns them.

        Each disk keeps a share of what was not flushed, in pieces of `grain` bytes. Both are random by default.
        """
        # Btrfs does not survive a tear within its own blocks, and XFS may fail to replay its log over a torn directory.
        finest = self.disks.sector if self.disks.file_system == "ext4" else 4096
        booted = [host for host in sorted(hosts) if not self.is_on(host)]
        for host in booted:
            piece = max(finest, grain or self._dice.choice([finest, 4096, MIB]))
            share = self._dice.choice([0, 30, 50, 50, 80, 95, 100]) if keep_percent is None else keep_percent
            kept, lost = self.disks.boot(host, self._dice.getrandbits(31), piece, share)
            self.torn_disks += kept > 0 and lost > 0
            self.note(f"host {host} boots; its disk has kept {kept} bytes and lost {lost}, in pieces of {piece}")
            self.disks.mount(host, self.path(host))
            self._processes[host] = []
        return booted

    def spawn(
        self, host: int, command: Sequence[object], environment: Mapping[str, str], output: IO[str] | int
    ) -> Process | None:
        """Returns None if the host is off. The process is also killed when the calling thread ends."""
        with self._lock:
            if not self.is_on(host):
                return None
            words = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
            process = subprocess.Popen(
                words, env=environment, text=True, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
            running = [other for other in self._processes[host] if other.poll() is None]
            self._processes[host] = [*running, process]
            return process

    def kill_processes(self, host: int) -> None:
        with self._lock:
            for process in self._processes.get(host, []):
                process.kill()
