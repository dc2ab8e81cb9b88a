"""Cuts the power of a backup folder after a deletion, and in a backup.

A deleted backup must stay deleted, and a prune must free all that the cuts have left.
"""

import os

import system
from cluster import Cluster
from disks import MIB
from errors import RigError, Violation
from hosts import NAS
from trial import Trial
from waiting import wait_until

# How the names begin that a store without backups has.
RECORDS = ("torus-store", "state", "names-")


def run(trial: Trial) -> None:
    cluster = trial.set_up(peers=1, store_size=128 * MIB)
    hosts = cluster.hosts
    cluster.create("--replication", 1)
    cluster.import_noise("db", 32 * MIB)
    cluster.add_backup_store()
    for index in trial.rounds():
        if index == 0:
            _cut_before_a_rename(cluster)
        else:
            _begin_backup(cluster, flush_ms=50)
            hosts.cut(hosts.all, flush=trial.dice.randint(2, 8))
            hosts.disks.set_flush_time(NAS)
            hosts.boot([NAS], keep_percent=100)
        cluster.boot(hosts.all)
        cluster.must("backup", "wait")
        cluster.must("backup", "verify")

        cluster.must("backup", "delete", "db@*")
        hosts.cut(hosts.all)
        cluster.boot(hosts.all)
        if backups := cluster.must("backup", "list")["backups"]:
            raise Violation(f"the deleted backup {backups[0]['name']} is back")
        if files := _data_files(cluster):
            raise Violation(f"the deleted backup has left {files}")

    cluster.must("backup", "prune")
    hosts.cut(hosts.all)
    hosts.boot([NAS])
    left = [name for _, _, names in os.walk(hosts.path(NAS)) for name in names]
    if files := [name for name in left if "#" in name or not name.startswith(RECORDS)]:
        raise Violation(f"a prune has left {files}")


def _cut_before_a_rename(cluster: Cluster) -> None:
    """Leaves a half-written object, which a cut in a random flush may not: the NAS outlives the writer."""
    hosts = cluster.hosts
    # An object gets its name only after it is synced, so the writer is cut off long before.
    _begin_backup(cluster, flush_ms=1000)
    hosts.kill_processes(hosts.peers[0])
    hosts.disks.set_flush_time(NAS)
    system.run("sync", "--file-system", hosts.path(NAS))
    hosts.cut(hosts.all)
    hosts.boot([NAS])
    if not _has_half_written_object(cluster):
        raise RigError("the cut has left no half-written object")


def _begin_backup(cluster: Cluster, flush_ms: int) -> None:
    cluster.hosts.disks.set_flush_time(NAS, flush_ms)
    cluster.must("backup", "create", "db", "--full", "--no-wait")
    wait_until("the backup writes", lambda: _has_half_written_object(cluster), interval=0.01)


def _has_half_written_object(cluster: Cluster) -> bool:
    return any("#" in name for name in _data_files(cluster))


def _data_files(cluster: Cluster) -> list[str]:
    return [name for _, _, names in os.walk(cluster.hosts.path(NAS) / "data") for name in names]
