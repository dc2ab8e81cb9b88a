"""Two of three hosts are lost for good, and the power fails while `torusctl recover` runs on the third.

Running the command again must bring back the metadata, and the steps of docs/recovery.md then the data.
"""

from cluster import Cluster
from disks import MIB
from each_flush import SavedHost
from errors import Violation
from hosts import CLIENT
from trial import Trial
from waiting import in_background
from writer import Writer

SURVIVOR = 1
LOST = [2, 3]


def run(trial: Trial) -> None:
    cluster = trial.set_up(peers=3, store_size=64 * MIB)
    hosts = cluster.hosts
    cluster.create("--replication", 3)
    # What only the others have is lost, so the survivor must have the newest metadata.
    cluster.must("member", "transfer-leader", cluster.address(SURVIVOR))
    cluster.must("volume", "create", "kept", "4MiB")
    cluster.serve()
    writer = Writer(cluster, "kept", 4 * MIB, trial.dice)
    writer.check()
    writer.write(range(500))
    writer.close()
    cluster.stop(CLIENT)
    cluster.wait_until_healthy()
    hosts.cut(hosts.peers)
    hosts.boot([SURVIVOR])
    cluster.environment["TORUS_CLUSTER"] = cluster.address(SURVIVOR)
    saved = SavedHost(cluster, SURVIVOR)
    trial.description.append(saved.tear(trial.seed))

    flushes = saved.flushes_of(lambda: _recover(cluster), trial.dice)
    for index in trial.rounds():
        if index > 0:
            cluster.kill(SURVIVOR)
        saved.restore()
        interrupted = in_background(lambda: cluster.ctl(*_command(cluster), host=SURVIVOR))
        hosts.cut([SURVIVOR], flush=next(flushes), within=5)
        has_succeeded = interrupted.result().ok
        hosts.boot([SURVIVOR])
        if not has_succeeded:
            _recover(cluster)
        cluster.start(SURVIVOR)
        cluster.must("volume", "info", "kept")

    cluster.must("ring", "set-replication", 1)
    cluster.must("peer", "remove", *map(cluster.address, LOST), "--force")
    cluster.serve()
    writer.check()


def _command(cluster: Cluster) -> list[object]:
    return ["recover", "--data-dir", cluster.data_dir(SURVIVOR), "--yes"]


def _recover(cluster: Cluster) -> None:
    answer = cluster.ctl(*_command(cluster), host=SURVIVOR)
    if not answer.ok:
        raise Violation(f"'torusctl recover' fails: {answer}")
