"""Upgrades a busy cluster host by host. Cuts strike in the first start of new daemons, and as the feature level rises.

Old daemons keep their power, so that their own faults do not count.
"""

import random
from pathlib import Path

from alarms import check_undamaged
from cluster import Cluster
from disks import MIB
from errors import RigError
from hosts import CLIENT
from trial import Trial
from waiting import wait_until
from writer import Writer

SIZE = 8 * MIB
COPIES = {"plain": 3, "single": 1}
LEVEL_RISES = "raised the feature level"


def run(trial: Trial) -> None:
    old, new = trial.settings.old_programs, trial.settings.programs
    if not old:
        raise RigError("--old must name the folder of the programs that are upgraded")
    cluster = trial.set_up(peers=3, store_size=128 * MIB)
    for index in trial.rounds():
        if index > 0:
            cluster.erase()
        _upgrade(cluster, old, new, trial.dice)


def _upgrade(cluster: Cluster, old: Path, new: Path, dice: random.Random) -> None:
    hosts = cluster.hosts
    cluster.programs = dict.fromkeys(hosts.all, old)
    cluster.create("--replication", 3)
    cluster.age(16 * MIB)
    old_level = cluster.must("status")["feature_level"]
    rises = _rises(cluster)
    cluster.serve()
    writers = [Writer(cluster, name, SIZE, dice, pause=0.03) for name in COPIES]
    for writer in writers:
        cluster.must("volume", "create", writer.name, f"{SIZE}B", "--replication", COPIES[writer.name])
        writer.check()
        writer.start()

    for host in hosts.peers:
        cluster.wait_until_healthy()
        cluster.stop(host)
        cluster.programs[host] = new
        cluster.start(host)
        hosts.cut([host], flush=dice.randint(1, 40), within=3)
        cluster.boot([host])
        if host == 1:
            cluster.wait_until_healthy()
            new_level = max(member["feature_level"] for member in cluster.must("member", "status")["members"])
    cluster.programs[CLIENT] = new
    # The release that was upgraded may have the same level.
    if new_level > old_level:
        wait_until("the level rises", lambda: _rises(cluster) > rises, interval=0.005)

    # The second cut strikes the first writes of the new client.
    for is_last in (False, True):
        hosts.cut(hosts.all, flush=dice.randint(1, 30), within=2)
        for writer in writers:
            writer.stop()
        cluster.boot(hosts.all)
        cluster.serve()
        for writer in writers:
            writer.check()
        if not is_last:
            for writer in writers:
                writer.start()
    check_undamaged(cluster)


def _rises(cluster: Cluster) -> int:
    """How often the level has risen. A command would tell too late."""
    return sum(cluster.log(host).count(LEVEL_RISES) for host in cluster.hosts.peers)
