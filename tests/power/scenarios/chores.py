"""Cuts the power of all hosts in or just after a long command. It must be done, or succeed when it is run again."""

import random
import time

from cluster import Cluster
from disks import MIB
from hosts import CLIENT, NAS
from pages import Image
from trial import Trial
from waiting import in_background
from writer import Writer, check_content

SIZE = 12 * MIB


class Chores:
    def __init__(self, cluster: Cluster, dice: random.Random) -> None:
        self._cluster = cluster
        self._dice = dice
        cluster.create("--replication", 3)
        cluster.must("volume", "create", "db", f"{SIZE}B", "--history", "5m")
        cluster.add_backup_store()
        cluster.serve()
        self._writer = Writer(cluster, "db", SIZE, dice, pause=0.005)

    def export_and_import(self) -> None:
        image = self._change()
        file = self._cluster.hosts.path(NAS) / "image"
        self._interrupt("volume", "export", "db", file, "--force", flushes=10)
        self._interrupt("volume", "import", file, "new", "--if-not-exists")
        check_content(self._cluster, "new", image)
        self._cluster.must("volume", "delete", "new", "--now")

    def back_up_and_restore(self) -> None:
        image = self._change()
        self._interrupt("backup", "create", "db", "--full")
        self._interrupt("backup", "restore", "db", "--as", "new", "--wait", "--if-not-exists")
        check_content(self._cluster, "new", image)
        self._cluster.must("backup", "wait")
        self._cluster.must("volume", "delete", "new", "--now")
        self._cluster.must("backup", "verify")

    def roll_back(self) -> None:
        image = self._change()
        self._cluster.must("snapshot", "create", "db@before")
        self._change()
        self._interrupt("snapshot", "restore", "db@before", flushes=15)
        self._writer.image = image
        self._cluster.must("snapshot", "delete", "db@before")

    def rewind(self) -> None:
        image = self._change()
        second = int(time.time()) + 2
        time.sleep(second + 0.1 - time.time())
        self._change()
        self._interrupt("volume", "rewind", "db", "--to", f"@{second}")
        self._writer.image = image

    def replace_authority(self) -> None:
        self._interrupt("authority", "replace", flushes=40)
        self._cluster.stop(CLIENT)
        self._interrupt("authority", "finish", flushes=40)

    def drain_and_add(self) -> None:
        peer = self._cluster.address(self._dice.choice(self._cluster.hosts.peers))
        self._interrupt("peer", "drain", peer, flushes=100)
        self._interrupt("peer", "add", peer, flushes=100)

    def check(self) -> None:
        self._cluster.wait_until_healthy()
        check_content(self._cluster, "db", self._writer.image)

    def _change(self) -> Image:
        """Writes to the volume, and closes it. Returns its content."""
        self._writer.check()
        self._writer.start()
        time.sleep(0.5)
        self._writer.stop()
        self._writer.close()
        return self._writer.image.copy()

    def _interrupt(self, *words: object, flushes: int = 60) -> None:
        """`flushes` is about how many the command takes."""
        cluster = self._cluster
        hosts = cluster.hosts
        command = in_background(lambda: cluster.ctl(*words))
        if self._dice.random() < 0.7:
            hosts.cut(hosts.all, flush=self._dice.randint(1, flushes), within=5)
        else:
            command.result()
            hosts.cut(hosts.all)
        answer = command.result()
        hosts.note(f"{' '.join(map(str, words))}: {answer}")
        cluster.boot(hosts.all)
        cluster.must("volume", "list")
        if not answer.ok:
            cluster.must(*words)
        cluster.serve()


CHORES = [
    Chores.export_and_import,
    Chores.back_up_and_restore,
    Chores.roll_back,
    Chores.rewind,
    Chores.replace_authority,
    Chores.drain_and_add,
]


def run(trial: Trial) -> None:
    chores = Chores(trial.set_up(peers=4, store_size=256 * MIB), trial.dice)
    for index in trial.rounds():
        CHORES[(trial.seed + index) % len(CHORES)](chores)
        chores.check()
