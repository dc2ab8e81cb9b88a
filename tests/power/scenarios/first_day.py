"""Cuts the power of all hosts while a cluster is set up. Running the interrupted command again must be enough."""

import functools
from collections.abc import Callable
from subprocess import PIPE

from alarms import check_undamaged
from cluster import STARTED, Cluster
from disks import MIB
from hosts import CLIENT
from trial import Trial
from waiting import in_background, wait_until
from writer import Writer

CUTS = 4


class Installation:
    """The steps of an operator, who goes on after each cut."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        peers = cluster.hosts.peers
        self._commands_left = [
            ["-C", cluster.address(1), "init", "--unattended", "--replication", "1"],
            ["peer", "add", *map(cluster.address, peers)],
            ["ring", "set-replication", str(len(peers))],
            ["volume", "create", "first", "1MiB", "--if-not-exists"],
        ]

    def go_on(self) -> None:
        """Returns when all is done, or the power is gone."""
        cluster = self._cluster
        cluster.start(1)
        self._repeat("the first daemon has a token", self._copy_token)
        for host in cluster.hosts.peers[1:]:
            cluster.start(host)
        while self._commands_left and cluster.hosts.is_on(CLIENT):
            self._repeat(f"'torusctl {' '.join(self._commands_left[0])}' succeeds", self._run_next_command)

    def _repeat(self, what: str, step: Callable[[], bool]) -> None:
        def has_ended() -> bool:
            self._cluster.check_running()
            return not self._cluster.hosts.is_on(CLIENT) or step()

        wait_until(what, has_ended)

    def _copy_token(self) -> bool:
        """The operator does that only once, so the token must survive all later cuts."""
        cluster = self._cluster
        if not cluster.token.exists() and STARTED in cluster.log(1):
            # As a process of that host, it ends with the power, and never keeps the disk from being unmounted.
            reader = cluster.hosts.spawn(1, ["cat", cluster.data_dir(1) / "join-token"], cluster.environment, PIPE)
            token = reader.communicate()[0] if reader else ""
            if reader and reader.returncode == 0:
                cluster.token.touch(0o600)
                cluster.token.write_text(token)
        return cluster.token.exists()

    def _run_next_command(self) -> bool:
        answer = self._cluster.ctl(*self._commands_left[0])
        self._cluster.hosts.note(f"{' '.join(self._commands_left[0])}: {answer}")
        if answer.ok:
            del self._commands_left[0]
        return answer.ok


def run(trial: Trial) -> None:
    cluster = trial.set_up(peers=3 if trial.seed % 2 else 1, store_size=128 * MIB)
    hosts = cluster.hosts
    for index in trial.rounds():
        if index > 0:
            cluster.erase()
        installation = Installation(cluster)
        for _ in range(CUTS):
            flush = trial.dice.randint(1, trial.dice.choice([60, 170]) * len(hosts.peers))
            cut = in_background(functools.partial(hosts.cut, hosts.all, flush, within=4))
            installation.go_on()
            cut.result()
            cluster.check_running()
            hosts.boot(hosts.all)
        installation.go_on()
        cluster.serve()
        writer = Writer(cluster, "first", MIB, trial.dice)
        writer.check()
        writer.write(range(8), fua=True)
        writer.check()
        check_undamaged(cluster)
