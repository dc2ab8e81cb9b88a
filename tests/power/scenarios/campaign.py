"""Cuts the power under writes, snapshots, clones, backups, coding and more, and checks all promises after each round."""

import functools
import random
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from admin import BACKED_UP, ENCRYPTED, WITH_HISTORY, Admin
from alarms import check_undamaged, watching_health
from cluster import Cluster
from disks import MIB
from hosts import CLIENT
from trial import Trial
from waiting import in_background
from writer import Writer, try_to_connect

VOLUME_SIZE = 12 * MIB
# The volumes need about 120 MiB on each peer, and fast writers leave 200 MiB of garbage for a moment. A store that gets
# 80 % full shortens the history, and that warning waits for an operator.
STORE_SIZE = 640 * MIB
STORE_SIZE_MAX = 756 * MIB


def volume_options(peers: int) -> dict[str, list[str]]:
    volumes = {BACKED_UP: [], ENCRYPTED: ["--encrypt"], WITH_HISTORY: ["--compress", "--history", "3m"]}
    if peers > 1:
        volumes["single"] = ["--replication", "1"]
        volumes["coded"] = ["--cold-code", "2+1" if peers == 3 else "2+2", "--cold-after", "10s"]
    if peers > 3:
        volumes["cold"] = ["--replication", "2", "--class", "ssd", "--cold-class", "hdd", "--cold-after", "10s"]
    return volumes


class Campaign:
    """Each method whose name begins with `cut` is a kind of round."""

    def __init__(self, cluster: Cluster, block_size: str, dice: random.Random) -> None:
        self._cluster = cluster
        self._hosts = cluster.hosts
        self._dice = dice
        peers = self._hosts.peers
        for host in peers:
            cluster.options[host] = ["--class", "hdd" if host > 2 and len(peers) > 3 else "ssd"]
        cluster.create("--block-size", block_size, "--replication", min(len(peers), 3))
        cluster.age(64 * MIB)
        cluster.add_backup_store()
        volumes = volume_options(len(peers))
        self._writers = {}
        for name, options in volumes.items():
            # These keep old data for a while, and would fill the cluster.
            pause = 0.25 if "--history" in options else 0.08 if "--cold-after" in options else 0.01
            self._writers[name] = Writer(cluster, name, VOLUME_SIZE, dice, pause)
        self._admin = Admin(cluster, self._writers, dice)
        for name, options in volumes.items():
            cluster.must("volume", "create", name, f"{VOLUME_SIZE}B", *options)
        cluster.serve()

    def cut_all(self) -> None:
        with self._load():
            self._strike(self._hosts.all)

    def cut_one(self) -> None:
        with self._load():
            self._cut_and_boot(self._some_peer())

    def cut_all_again_in_recovery(self) -> None:
        self.cut_all()
        for _ in range(self._dice.randint(1, 3)):
            self._boot(self._hosts.all)
            openers = [in_background(functools.partial(self._open_until_cut, name)) for name in self._writers]
            # The locks of the volumes expire after 5 s.
            time.sleep(self._dice.choice([0, 0, 2, 5, 6]))
            self._hosts.cut(self._hosts.all, flush=self._dice.randint(1, 40 * len(self._hosts.peers)), within=3)
            for opener in openers:
                opener.result()

    def cut_all_after_a_kill(self) -> None:
        with self._load():
            self._kill_and_start(self._some_peer())
            self._strike(self._hosts.all)

    def cut_all_after_a_failed_write(self) -> None:
        host = self._some_peer()
        with self._load():
            self._hosts.disks.fail_writes(host, self._dice.randint(1, 3))
            time.sleep(1.5)
            self._hosts.disks.fail_writes(host, 0)
            self._kill_and_start(host)
            self._strike(self._hosts.all)

    def cut_all_beside_a_slow_disk(self) -> None:
        host = self._some_peer()
        with self._load():
            self._hosts.disks.set_flush_time(host, 700)
            time.sleep(self._dice.uniform(2, 8))
            self._strike(self._hosts.all)
            self._hosts.disks.set_flush_time(host)

    def cut_all_and_leave_one_off(self) -> None:
        with self._load():
            volumes = self._cluster.must("volume", "list")["volumes"]
            self._hosts.cut(self._hosts.all, flush=self._dice.randint(1, 10), within=0.2)
        self._boot(set(self._hosts.all) - {self._some_peer()})
        for volume in volumes:
            if volume["name"] in self._writers and volume["hosts_may_fail"]:
                self._hosts.note(f"{volume['name']} must open without that host")
                self._cluster.must("volume", "list")
                self._admin.find_key()
                self._writers[volume["name"]].check()

    def cut_two_in_turn(self) -> None:
        first, second = self._dice.sample(self._hosts.peers, 2)
        with self._load():
            self._cut_and_boot(first)
            self._strike([second, CLIENT])
        # With three copies, a flush is on two hosts.
        self._boot([CLIENT])
        self._writers[BACKED_UP].check()

    def check(self) -> None:
        """Switches all hosts on. The cluster must come back by itself, with all that it has acknowledged."""
        self._boot(self._hosts.all)
        with watching_health(self._cluster):
            self._cluster.must("volume", "list")
            self._admin.find_key()
            for writer in self._writers.values():
                writer.check()
            self._admin.clone_moment()
            self._cluster.wait_until_healthy()
        self._admin.check()
        check_undamaged(self._cluster)

    @contextmanager
    def _load(self) -> Iterator[None]:
        for writer in self._writers.values():
            writer.start()
        has_ended = threading.Event()
        commands = in_background(lambda: self._admin.work(until=has_ended))
        time.sleep(self._dice.uniform(0.3, 4))
        yield
        has_ended.set()
        for writer in self._writers.values():
            writer.stop()
        commands.result()

    def _some_peer(self) -> int:
        return self._dice.choice(self._hosts.peers)

    def _strike(self, hosts: list[int]) -> None:
        """Cuts in some flush, or just after a command has succeeded."""
        if self._dice.random() < 0.25:
            self._admin.has_succeeded.clear()
            self._admin.has_succeeded.wait(3)
            self._hosts.cut(hosts)
        else:
            self._hosts.cut(hosts, flush=self._dice.randint(1, 40), within=2)

    def _boot(self, hosts: Iterable[int]) -> None:
        """Some stores grow in this start."""
        off = [host for host in sorted(hosts) if not self._hosts.is_on(host)]
        sizes = self._cluster.store_sizes
        for host in off:
            if host in sizes and sizes[host] < STORE_SIZE_MAX and self._dice.random() < 0.1:
                sizes[host] += self._dice.choice([MIB // 2, 4 * MIB])
        self._cluster.boot(off)
        if CLIENT in off:
            self._cluster.serve()

    def _cut_and_boot(self, host: int) -> None:
        self._strike([host])
        time.sleep(self._dice.uniform(0, 3))
        self._boot([host])
        time.sleep(self._dice.uniform(0, 7))

    def _kill_and_start(self, host: int) -> None:
        """The new daemon finds more in the page cache than the disk has."""
        self._cluster.kill(host)
        self._cluster.start(host)
        time.sleep(self._dice.uniform(0, 8))

    def _open_until_cut(self, name: str) -> None:
        while self._hosts.is_on(CLIENT) and isinstance(try_to_connect(self._cluster, name), Exception):
            time.sleep(0.2)


KINDS = [
    Campaign.cut_all,
    Campaign.cut_one,
    Campaign.cut_all_again_in_recovery,
    Campaign.cut_all_after_a_kill,
    Campaign.cut_all_after_a_failed_write,
]
KINDS_OF_SEVERAL_PEERS = [
    Campaign.cut_all_beside_a_slow_disk,
    Campaign.cut_all_and_leave_one_off,
    Campaign.cut_two_in_turn,
]
# A short run has one round of each of these.
FIRST_KINDS = [Campaign.cut_all_again_in_recovery, Campaign.cut_two_in_turn, Campaign.cut_one]


def run(trial: Trial) -> None:
    peers = [3, 3, 4, 1][trial.seed % 4]
    cluster = trial.set_up(peers, STORE_SIZE)
    block_size = trial.dice.choice(["64KiB", "512KiB", "512KiB"])
    trial.description.append(f"blocks of {block_size}")
    campaign = Campaign(cluster, block_size, trial.dice)
    campaign.check()
    kinds = KINDS + (KINDS_OF_SEVERAL_PEERS if peers > 1 else [])
    first_kinds = [kind for kind in FIRST_KINDS if kind in kinds]
    for index in trial.rounds():
        kind = first_kinds[index] if index < len(first_kinds) else trial.dice.choice(kinds)
        cluster.hosts.note(kind.__name__)
        kind(campaign)
        campaign.check()
