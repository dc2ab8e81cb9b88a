"""Runs random commands beside the writers of the campaign, and checks that those that succeeded have lasted."""

import functools
import os
import random
import threading
import time
from collections.abc import Callable
from pathlib import Path

from cluster import Answer, Cluster
from errors import Violation
from facts import Fact, Facts, Kind, Value, read_facts
from hosts import CLIENT, NAS
from pages import PAGE, Image
from writer import Writer, check_content

# The volumes with a part of their own.
BACKED_UP = "plain"
ENCRYPTED = "secret"
WITH_HISTORY = "past"

KEY = Fact(Kind.KEY, ENCRYPTED)


class Admin:
    def __init__(self, cluster: Cluster, writers: dict[str, Writer], dice: random.Random) -> None:
        # It is set whenever a command has succeeded.
        self.has_succeeded = threading.Event()
        self._cluster = cluster
        self._writers = writers
        self._dice = random.Random(dice.random())
        self._facts = Facts()
        # It makes names and values unique.
        self._number = 0
        # The content of each snapshot, clone and backup.
        self._images: dict[str, Image] = {}
        # A second of this round, and the content of the volume with a history then.
        self._moment: tuple[int, Image] | None = None
        self._key_file = cluster.hosts.folder / "key"
        cluster.environment["TORUS_KEY_COMMAND"] = f"cat {self._key_file}"
        self._use_key(0)

    def work(self, until: threading.Event) -> None:
        while self._cluster.hosts.is_on(CLIENT) and not until.wait(self._dice.random() / 2):
            self._number += 1
            self._next_command()()

    def _next_command(self) -> Callable[[], object]:
        if len(clones := self._facts.existing(Kind.VOLUME)) > 1:
            return lambda: self._change(Fact(Kind.VOLUME, clones[0]), None, "volume", "delete", clones[0], "--now")
        if len(snapshots := self._facts.existing(Kind.SNAPSHOT)) > 3:
            oldest = snapshots[0]
            return lambda: self._change(
                Fact(Kind.SNAPSHOT, oldest), None, "snapshot", "delete", oldest, "--when-unused"
            )
        if len(backups := self._facts.existing(Kind.BACKUP)) > 2:
            return lambda: self._change(Fact(Kind.BACKUP, backups[0]), None, "backup", "delete", backups[0])
        frequent = [self._snapshot] * 3 + [self._back_up] * 2
        others = [self._clone, self._flatten, self._resize, self._label, self._set_key, self._prune, self._weigh]
        return self._dice.choice([*frequent, *others, self._note_moment])

    def _run(self, *words: object) -> Answer:
        answer = self._cluster.ctl(*words)
        self._cluster.hosts.note(f"{' '.join(map(str, words))}: {answer}")
        if answer.ok:
            self.has_succeeded.set()
        return answer

    def _change(self, fact: Fact, value: Value, *words: object) -> bool:
        self._facts.allow(fact, value)
        is_done = self._run(*words).ok
        if is_done:
            self._facts.set(fact, value)
        return is_done

    def _some_writer(self) -> Writer:
        return self._dice.choice(list(self._writers.values()))

    def _snapshot(self) -> None:
        writer = self._some_writer()
        name = f"{writer.name}@s{self._number}"
        self._images[name] = writer.begin_capture()
        # After a failure, it may still be taken later.
        if self._change(Fact(Kind.SNAPSHOT, name), True, "snapshot", "create", name):
            writer.end_capture(self._images[name])

    def _clone(self) -> None:
        # A clone of the encrypted volume would keep an old key.
        if sources := [name for name in self._facts.existing(Kind.SNAPSHOT) if not name.startswith(ENCRYPTED)]:
            source, name = self._dice.choice(sources), f"c{self._number}"
            self._images[name] = self._images[source]
            self._change(Fact(Kind.VOLUME, name), True, "volume", "clone", source, name, "--history", "off")

    def _flatten(self) -> None:
        if clones := self._facts.existing(Kind.VOLUME):
            self._run("volume", "flatten", clones[0])

    def _resize(self) -> None:
        writer = self._some_writer()
        fact = Fact(Kind.SIZE, writer.name)
        old_size = len(writer.image.durable) * PAGE
        if not self._facts.allowed(fact) - {None}:
            self._facts.set(fact, old_size)
        size = old_size + self._number * PAGE
        self._change(fact, size, "volume", "resize", writer.name, f"{size}B")

    def _label(self) -> None:
        name, value = self._some_writer().name, str(self._number)
        self._change(Fact(Kind.LABEL, name), value, "volume", "set", name, "--label", f"number={value}")

    def _set_key(self) -> None:
        if len(self._facts.allowed(KEY)) == 1:
            new_file = self._write_key(self._number)
            if self._change(KEY, self._number, "volume", "set-key", ENCRYPTED, "--new-key-file", new_file):
                self._use_key(self._number)

    def _back_up(self) -> None:
        writer = self._writers[BACKED_UP]
        image = writer.begin_capture()
        answer = self._run("backup", "create", BACKED_UP)
        writer.end_capture(image)
        if answer.ok:
            name = answer.json()["backups"][0]["name"]
            self._facts.set(Fact(Kind.BACKUP, name), True)
            self._images[name] = image

    def _prune(self) -> None:
        self._run("backup", "prune")

    def _weigh(self) -> None:
        peer = self._cluster.address(self._dice.choice(self._cluster.hosts.peers))
        self._run("ring", "set-weight", f"{peer}={self._dice.randint(250, 384)}MiB")

    def _note_moment(self) -> None:
        writer = self._writers[WITH_HISTORY]
        image = writer.begin_capture()
        second = int(time.time()) + 1
        time.sleep(max(0, second + 0.05 - time.time()))
        writer.end_capture(image)
        if self._cluster.hosts.is_on(CLIENT):
            self._moment = (second, image)

    def _write_key(self, number: Value) -> Path:
        path = self._cluster.hosts.folder / f"key-{number}"
        path.touch(0o600)
        path.write_text(f"the key with the number {number}")
        return path

    def _use_key(self, number: Value) -> None:
        self._write_key(number).replace(self._key_file)
        self._facts.set(KEY, number)

    def find_key(self) -> None:
        """After an interrupted change, the old or the new key must work."""
        numbers = self._facts.allowed(KEY)
        if len(numbers) == 1:
            return
        for number in numbers:
            file = self._write_key(number)
            if self._run("--key-command", f"cat {file}", "volume", "set-key", ENCRYPTED, "--new-key-file", file).ok:
                self._use_key(number)
                return
        raise Violation("no key opens the encrypted volume")

    def clone_moment(self) -> None:
        """The history is short, so this has to follow the cut soon."""
        if self._moment:
            second, image = self._moment
            name = f"at{second}"
            options = ["--as-of", f"@{second}", "--history", "off", "--if-not-exists"]
            self._cluster.must("volume", "clone", WITH_HISTORY, name, *options)
            self._facts.set(Fact(Kind.VOLUME, name), True)
            self._images[name] = image
            self._moment = None

    def check(self) -> None:
        [key] = self._facts.allowed(KEY)
        self._facts.check({KEY: key, **read_facts(self._cluster)})
        for name in self._facts.existing(Kind.VOLUME) + self._facts.existing(Kind.SNAPSHOT):
            check_content(self._cluster, name, self._images[name])
        for name in self._facts.existing(Kind.BACKUP):
            self._check_backup(name)
        for writer in self._writers.values():
            writer.end_captures()

    def _check_backup(self, name: str) -> None:
        hosts = self._cluster.hosts
        path = hosts.folder / "exported"
        self._cluster.must("backup", "offline", "export", hosts.path(NAS), name, path, "--force")
        with path.open("rb") as file:
            self._images[name].check(f"the backup {name}", functools.partial(os.pread, file.fileno()))
