"""A cut has torn a file of the metadata, and the power fails again in the next start. The daemon must still start."""

from disks import MIB
from each_flush import SavedHost
from trial import Trial

HOST = 1


def run(trial: Trial) -> None:
    cluster = trial.set_up(peers=1, store_size=64 * MIB)
    hosts = cluster.hosts
    cluster.create("--replication", 1)
    cluster.must("volume", "create", "kept", "1MiB")
    hosts.cut([HOST])
    hosts.boot([HOST])
    saved = SavedHost(cluster, HOST)
    trial.description.append(saved.tear(trial.seed))

    flushes = saved.flushes_of(lambda: cluster.start_and_wait(HOST), trial.dice)
    for _ in trial.rounds():
        cluster.kill(HOST)
        saved.restore()
        cluster.start(HOST)
        hosts.cut([HOST], flush=next(flushes), within=5)
        cluster.boot([HOST])
        cluster.must("volume", "info", "kept")
