"""Cuts the power of a lone daemon again and again, while it starts or changes its metadata.

It must always start, and have every change that it has acknowledged.
"""

import functools
import random
import subprocess
import sys
from concurrent.futures import Future

from cluster import Cluster
from disks import MIB
from errors import RigError, Violation
from hosts import CLIENT
from trial import Trial
from waiting import in_background, wait_until

HOST = 1

# Another program on the same disk, which makes the file system commit its journal all the time.
NEIGHBOUR = """
import os, sys
log = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_TRUNC | os.O_SYNC)
while True:
    os.write(log, b"x")
"""


class Counter:
    """A number in a label of a volume."""

    def __init__(self, cluster: Cluster, volume: str, dice: random.Random) -> None:
        self._cluster = cluster
        self._volume = volume
        self._dice = random.Random(dice.random())
        self._sent = 0
        self.acknowledged = 0
        cluster.must("volume", "create", volume, "1MiB", "--label", "count=0")

    def count_until_cut(self) -> None:
        while self._cluster.hosts.is_on(HOST):
            self._sent += 1
            # It moves the ends of the records within their sectors.
            padding = "x" * self._dice.randint(1, 60)
            labels = ["--label", f"count={self._sent}", "--label", f"padding={padding}"]
            if self._cluster.ctl("volume", "set", self._volume, *labels).ok:
                self.acknowledged = self._sent

    def check(self) -> None:
        found = int(self._cluster.must("volume", "info", self._volume)["labels"]["count"])
        if not self.acknowledged <= found <= self._sent:
            raise Violation(f"{self._volume} has the count {found}, but {self.acknowledged} was acknowledged")


def run(trial: Trial) -> None:
    cluster = trial.set_up(peers=1, store_size=64 * MIB, sector=512)
    hosts = cluster.hosts
    cluster.create("--replication", 1)
    counters = [Counter(cluster, volume, trial.dice) for volume in ("a", "b")]
    if trial.seed % 2:
        trial.description.append("pauses before syncs")
        cluster.environment["LD_PRELOAD"] = str(trial.settings.tools / "pause.so")

    neighbour = [sys.executable, "-Sc", NEIGHBOUR, hosts.path(HOST) / "neighbour"]
    start_neighbour = functools.partial(hosts.spawn, HOST, neighbour, {}, subprocess.DEVNULL)
    for index in trial.rounds():
        start_neighbour()
        if index % 4 == 0:
            _cut_in_changes(cluster, counters, trial.dice)
            cluster.boot([HOST], grain=512)
            start_neighbour()
        hosts.cut([HOST], flush=trial.dice.randint(1, 200), within=2)
        cluster.boot([HOST], grain=512)
    for counter in counters:
        counter.check()
    if trial.round >= 20 and not any(counter.acknowledged for counter in counters):
        raise RigError("no change was acknowledged before a cut")
    cluster.wait_until_healthy()


def _cut_in_changes(cluster: Cluster, counters: list[Counter], dice: random.Random) -> None:
    for counter in counters:
        counter.check()
    clients = [in_background(counter.count_until_cut) for counter in counters]
    cluster.hosts.cut([HOST], flush=dice.randint(20, 200), within=2)
    for client in clients:
        # They would wait for the daemon.
        wait_until("the clients have ended", functools.partial(_has_ended, cluster, client))
        client.result()


def _has_ended(cluster: Cluster, client: Future[None]) -> bool:
    cluster.hosts.kill_processes(CLIENT)
    return client.done()
