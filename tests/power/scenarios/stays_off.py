"""All hosts lose their power while volumes are written, and as many stay off as `status` said may fail.

Every volume must open without them, with all that was flushed.
"""

import time
from dataclasses import dataclass

from alarms import check_undamaged
from cluster import Cluster
from disks import MIB
from errors import RigError
from trial import Trial
from writer import Writer

VOLUMES = 6
VOLUME_SIZE = 4 * MIB


@dataclass(frozen=True)
class Shape:
    description: str
    peers: int
    has_tiebreaker: bool = False
    has_slow_disk: bool = False


SHAPES = [
    Shape("one is a tiebreaker", peers=3, has_tiebreaker=True),
    Shape("one has a slow disk", peers=3, has_slow_disk=True),
    Shape("all are well", peers=5),
]


def run(trial: Trial) -> None:
    shape = SHAPES[(trial.seed - 1) % len(SHAPES)]
    cluster = trial.set_up(shape.peers, store_size=256 * MIB)
    hosts = cluster.hosts
    trial.description.append(shape.description)
    if shape.has_tiebreaker:
        del cluster.store_sizes[hosts.peers[-1]]
    cluster.create()
    cluster.age()
    cluster.serve()
    writers = [Writer(cluster, f"v{number}", VOLUME_SIZE, trial.dice) for number in range(VOLUMES)]
    for writer in writers:
        cluster.must("volume", "create", writer.name, f"{VOLUME_SIZE}B")
        writer.check()

    stayed_off = 0
    for _ in trial.rounds():
        cluster.wait_until_healthy()
        storing = trial.dice.sample(list(cluster.store_sizes), len(cluster.store_sizes))
        may_fail = _cut_under_load(cluster, writers, storing[0], storing[1] if shape.has_slow_disk else None)
        off = storing[len(storing) - may_fail :]
        hosts.note(f"the hosts {off} stay off")
        stayed_off += len(off)
        cluster.boot(set(hosts.all) - set(off), grain=4096, keep_percent=80)
        cluster.serve()
        for writer in writers:
            writer.check()
        cluster.boot(off)
    check_undamaged(cluster)
    if not stayed_off:
        raise RigError("'status' has never said that a host may fail")
    trial.description.append(f"{stayed_off} stayed off")


def _cut_under_load(cluster: Cluster, writers: list[Writer], torn: int, slow: int | None) -> int:
    """Returns how many hosts may fail, as of just before the cut or the slow disk."""
    hosts = cluster.hosts
    for writer in writers:
        writer.start(only_commits=True)
    # So the cut finds writes of several volumes in the cache of this disk.
    hosts.disks.set_flush_time(torn, 40)
    time.sleep(0.5)
    may_fail: int = cluster.must("status")["hosts"]["may_fail"]
    if slow:
        # The writers go on without that host, and `status` no longer counts on it. After the boot it is well again.
        hosts.disks.set_flush_time(slow, 700)
        time.sleep(5)
        hosts.disks.set_flush_time(slow)
    hosts.cut(hosts.all, flush=2)
    hosts.disks.set_flush_time(torn)
    for writer in writers:
        writer.stop()
    return may_fail
