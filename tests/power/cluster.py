"""The programs of Torus on hosts whose power can be cut."""

import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from disks import MIB
from errors import Violation
from hosts import CLIENT, NAS, Hosts, Process
from waiting import BOUND, wait_until

# The network is that of this test alone.
PORT = 40000
STARTED = "torusd started"


@dataclass(frozen=True)
class Answer:
    """The result of a torusctl. It is not `ok` if the command has failed, has hung or has lost its power."""

    ok: bool
    output: str
    errors: str

    def json(self) -> Any:
        return json.loads(self.output)

    def __str__(self) -> str:
        return "ok" if self.ok else " ".join(f"{self.errors} {self.output}".split())[:1000] or "no answer"


class Cluster:
    def __init__(self, hosts: Hosts, programs: Path, store_size: int) -> None:
        self.hosts = hosts
        self.socket = hosts.folder / "nbd"
        self.token = hosts.folder / "token"
        # These three apply from the next start of a program on.
        self.programs = dict.fromkeys(hosts.all, programs)
        self.store_sizes = dict.fromkeys(hosts.peers, store_size)
        self.options: dict[int, list[str]] = {host: [] for host in hosts.peers}
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(hosts.path(CLIENT)),
            "XDG_CONFIG_HOME": str(hosts.path(CLIENT)),
            "TORUS_JOURNAL": str(hosts.memory),
            "TORUS_CLUSTER": ",".join(map(self.address, hosts.peers)),
            "NO_COLOR": "1",
        }
        # The daemon of each peer, and the NBD server of the client.
        self._services: dict[int, Process] = {}

    def address(self, host: int) -> str:
        return f"127.0.0.{host}:{PORT}"

    def data_dir(self, host: int) -> Path:
        return self.hosts.path(host) / "torus"

    def log_path(self, host: int) -> Path:
        return self.hosts.logs / ("torusblk.log" if host == CLIENT else f"torusd-{host}.log")

    def log(self, host: int) -> str:
        path = self.log_path(host)
        return path.read_text(errors="replace") if path.exists() else ""

    def start(self, host: int) -> None:
        """Starts a daemon. A host without a store size is a tiebreaker."""
        words = ["--config", "/dev/null", "--data-dir", str(self.data_dir(host)), "--no-http"]
        words += ["--peer-address", self.address(host), "--machine", f"machine{host}"]
        words += ["--size", f"{self.store_sizes[host]}B"] if host in self.store_sizes else ["--no-storage"]
        if host > 1:
            words += ["--join", self.address(1), "--token-file", str(self.token)]
        self._start_service(host, "torusd", words + self.options[host])

    def serve(self) -> None:
        """Starts the NBD server of all volumes."""
        self.socket.unlink(missing_ok=True)
        self._start_service(CLIENT, "torusblk", ["nbdserve", "--unix", str(self.socket)])

    def _start_service(self, host: int, program: str, words: list[str]) -> None:
        self._services.pop(host, None)
        with self.log_path(host).open("a") as log:
            if process := self.hosts.spawn(host, [self.programs[host] / program, *words], self.environment, log):
                self._services[host] = process

    def stop(self, host: int) -> None:
        process = self._services.pop(host)
        process.terminate()
        wait_until(f"the program of host {host} has stopped", lambda: process.poll() is not None)

    def kill(self, host: int) -> None:
        self.check_running()
        process = self._services.pop(host)
        process.kill()
        process.wait()

    def boot(self, hosts: Iterable[int], grain: int | None = None, keep_percent: int | None = None) -> None:
        """Switches on the hosts that are off, and starts their daemons. See `Hosts.boot`."""
        self.check_running()
        for host in self.hosts.boot(hosts, grain, keep_percent):
            if host in self.hosts.peers:
                self.start(host)

    def check_running(self) -> None:
        """No service may end by itself."""
        for host, process in list(self._services.items()):
            if process.poll() not in (None, -9):
                last_lines = " | ".join(self.log(host).splitlines()[-2:])
                raise Violation(f"the program of host {host} has ended with {process.returncode}: {last_lines}")

    def ctl(self, *words: object, host: int = CLIENT, limit: float = BOUND) -> Answer:
        command = [self.programs[host] / "torusctl", "--json", *words]
        process = self.hosts.spawn(host, command, self.environment, subprocess.PIPE)
        if not process:
            return Answer(False, "", "no power")
        try:
            output, errors = process.communicate(timeout=limit)
        except subprocess.TimeoutExpired:
            process.kill()
            output, errors = process.communicate()
        return Answer(process.returncode == 0, output, errors)

    def must(self, *words: object) -> Any:
        """Repeats a command until it succeeds, as the cluster may still be starting. Returns its JSON."""
        deadline = time.monotonic() + BOUND
        while not (answer := self.ctl(*words, limit=2 * BOUND)).ok:
            self.check_running()
            if time.monotonic() > deadline:
                raise Violation(f"'torusctl {' '.join(map(str, words))}' has failed for {BOUND} s: {answer}")
            time.sleep(0.5)
        return answer.json()

    def wait_until_healthy(self) -> None:
        self.must("wait", "--healthy", "--timeout", f"{BOUND}s")

    def start_and_wait(self, host: int) -> None:
        starts = self.log(host).count(STARTED)
        self.start(host)

        def has_started() -> bool:
            self.check_running()
            return self.log(host).count(STARTED) > starts

        wait_until(f"daemon {host} has started", has_started, interval=0.02)

    def create(self, *options: object) -> None:
        """Starts the daemons, and runs `init` with these options."""
        self.start_and_wait(1)
        shutil.copy(self.data_dir(1) / "join-token", self.token)
        for host in self.hosts.peers[1:]:
            self.start_and_wait(host)
        self.must("-C", self.address(1), "init", "--unattended", *options)
        self.wait_until_healthy()

    def erase(self) -> None:
        """Makes room for a new cluster."""
        self.hosts.erase()
        self.token.unlink(missing_ok=True)
        for host in [CLIENT, *self.hosts.peers]:
            self.log_path(host).unlink(missing_ok=True)

    def add_backup_store(self) -> None:
        self.must("backup", "store", "add", f"file://{self.hosts.path(NAS)}")

    def import_noise(self, volume: str, size: int) -> None:
        image = self.hosts.folder / "noise"
        image.write_bytes(random.Random(volume).randbytes(size))
        self.must("volume", "import", image, volume)
        image.unlink()

    def age(self, size: int = 32 * MIB) -> None:
        """Uses a part of each store once. Only such space can tear: ext4 and XFS show new extents after a sync."""
        self.import_noise("old", size)
        self.must("volume", "delete", "old", "--now")
        wait_until("the space is free again", lambda: self.must("peer", "list")["used"] < size // 4, interval=0.5)
