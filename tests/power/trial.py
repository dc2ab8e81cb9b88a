"""One run of a scenario with one seed: its settings, its cluster and its rounds."""

import random
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import system
from alarms import check_logs
from cluster import Cluster
from disks import MIB, Disks
from errors import RigError
from hosts import CLIENT, Hosts
from proof import prove

MANY_CUTS = 20
# In seconds. NBD requests have no time limit of their own.
ROUND_LIMIT = 900
# For the file system, the metadata and stores that grow. XFS needs 300 MiB.
SPARE_SPACE = 512 * MIB


@dataclass(frozen=True)
class Settings:
    programs: Path
    old_programs: Path | None
    # It has the compiled C files.
    tools: Path
    # None lets the seed choose.
    file_system: str | None


class Trial:
    """It changes the namespaces of its process, so each needs a process of its own."""

    def __init__(self, settings: Settings, seed: int, round_count: int, logs: Path) -> None:
        self.settings = settings
        self.seed = seed
        self.round_count = round_count
        self.dice = random.Random(seed)
        # What the seed has chosen, and how far the trial has got.
        self.description = [f"seed {seed}"]
        self.round = 0
        self._logs = logs
        self._cleanup = ExitStack()
        self._cluster: Cluster | None = None

    def set_up(self, peers: int, store_size: int, sector: int | None = None) -> Cluster:
        """Returns hosts with empty disks, on which a cut was shown to work. No daemon runs yet."""
        file_system = self.dice.choice(["ext4", "ext4", "xfs"])
        file_system = self.settings.file_system or file_system
        sector = sector or self.dice.choice([512, 512, 4096])
        self.description += [f"{peers} {'peer' if peers == 1 else 'peers'}", file_system, f"sectors of {sector}"]

        folder = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="torus-power-")))
        system.isolate_network()
        disks = Disks(self.settings.tools / "disk", folder / "disks", store_size + SPARE_SPACE, file_system, sector)
        self._cleanup.callback(disks.close)
        hosts = Hosts(disks, folder, self._logs, peers, random.Random(self.dice.random()))
        self._cleanup.callback(hosts.switch_off, hosts.all)
        hosts.erase()
        prove(hosts)
        self._cluster = Cluster(hosts, self.settings.programs, store_size)
        return self._cluster

    def rounds(self) -> Iterator[int]:
        """Counts from 0. A round that hangs loses its NBD server, so that its requests fail."""
        assert self._cluster
        hosts = self._cluster.hosts

        def interrupt() -> None:
            self.description.append(f"interrupted after {ROUND_LIMIT} s")
            hosts.kill_processes(CLIENT)

        for index in range(self.round_count):
            self.round = index + 1
            hosts.note(f"--- round {self.round}")
            watchdog = threading.Timer(ROUND_LIMIT, interrupt)
            watchdog.daemon = True
            watchdog.start()
            yield index
            watchdog.cancel()
            self.check_programs()

    def check_programs(self) -> None:
        """In any scenario, no program may end by itself or raise a false alarm."""
        assert self._cluster
        self._cluster.check_running()
        check_logs(self._cluster)

    def check_cuts(self) -> None:
        """A cut whose flush never comes strikes when the work is over. That must not be all of many."""
        assert self._cluster
        hosts = self._cluster.hosts
        if hosts.cuts >= MANY_CUTS and hosts.cuts_in_flush == 0:
            raise RigError(f"none of {hosts.cuts} cuts has struck in a flush")

    def summary(self) -> str:
        assert self._cluster
        hosts = self._cluster.hosts
        cuts = f"{hosts.cuts} cuts ({hosts.cuts_in_flush} in a flush)"
        return f"{self.round} rounds, {cuts}, {hosts.torn_disks} torn disks"

    def keep_evidence(self) -> None:
        """Adds the status to the logs, and the data directories without their blocks."""
        if not self._cluster:
            return
        hosts = self._cluster.hosts
        status = self._cluster.ctl("status", limit=15)
        (self._logs / "status.json").write_text(status.output + status.errors)
        for host in hosts.peers:
            hosts.kill_processes(host)
        hosts.boot(hosts.peers)
        for host in hosts.peers:
            archive = self._logs / f"host-{host}.tar"
            system.run("tar", "-C", hosts.path(host), "--exclude", "data-current.blk", "-cf", archive, ".")

    def close(self) -> None:
        self._cleanup.close()
