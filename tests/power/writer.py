"""NBD clients that write numbered pages, and check them."""

import random
import threading
import time
from concurrent.futures import Future

import nbd
from cluster import Cluster
from errors import Violation
from hosts import CLIENT
from pages import PAGE, ZEROS, Image, content
from waiting import BOUND, in_background


def try_to_connect(cluster: Cluster, name: str) -> nbd.NBD | nbd.Error:
    client = nbd.NBD()
    client.set_export_name(name)
    try:
        client.connect_unix(str(cluster.socket))
    except nbd.Error as error:
        return error
    return client


def connect(cluster: Cluster, name: str) -> nbd.NBD:
    """The server may still be starting, and the lock of the last one may not have expired."""
    deadline = time.monotonic() + BOUND
    while isinstance(client := try_to_connect(cluster, name), nbd.Error):
        cluster.check_running()
        if time.monotonic() > deadline:
            raise Violation(f"{name} cannot be opened for {BOUND} s: {client}")
        time.sleep(0.2)
    return client


def check_content(cluster: Cluster, name: str, image: Image) -> None:
    """Checks a volume or a snapshot that is not open."""
    client = connect(cluster, name)
    _read_and_check(client, name, image)
    client.shutdown()


def _read_and_check(client: nbd.NBD, name: str, image: Image) -> None:
    try:
        image.check(name, client.pread)
    except nbd.Error as error:
        raise Violation(f"{name} cannot be read: {error}") from error


class Writer:
    """The client of one volume. `pause` is the usual time between its writes, in seconds."""

    def __init__(self, cluster: Cluster, name: str, size: int, dice: random.Random, pause: float = 0.01) -> None:
        self.name = name
        self.image = Image([ZEROS] * (size // PAGE))
        self._cluster = cluster
        self._dice = random.Random(dice.random())
        self._pause = pause
        self._version = ZEROS
        self._client: nbd.NBD | None = None
        self._load: Future[None] | None = None
        self._is_stopping = False
        # It protects `image` and the captures.
        self._lock = threading.Lock()
        self._captures: list[Image] = []

    def check(self) -> None:
        """Opens the volume if necessary. A client that has kept its power must also find what it has not flushed."""
        if self._client:
            _read_and_check(self._client, self.name, self.image.newest())
        else:
            self._client = connect(self._cluster, self.name)
            _read_and_check(self._client, self.name, self.image)

    def close(self) -> None:
        assert self._client
        self.flush()
        self._client.shutdown()
        self._client = None

    def begin_capture(self) -> Image:
        """What a snapshot may contain that is taken between now and `end_captures`."""
        with self._lock:
            self._captures.append(self.image.copy())
            return self._captures[-1]

    def end_capture(self, image: Image) -> None:
        with self._lock:
            self._captures.remove(image)

    def end_captures(self) -> None:
        with self._lock:
            self._captures.clear()

    def start(self, *, only_commits: bool = False) -> None:
        """Writes in the background: a random mix, or only writes with FUA and without a pause."""
        self._is_stopping = False
        self._load = in_background(self._commit if only_commits else self._write_randomly)

    def stop(self) -> None:
        """No request may have failed, unless the client has lost its power."""
        assert self._load
        self._is_stopping = True
        try:
            self._load.result(BOUND)
        except TimeoutError:
            raise Violation(f"the client of {self.name} has had no answer for {BOUND} s") from None
        except nbd.Error as error:
            if self._cluster.hosts.is_on(CLIENT):
                raise Violation(f"the client of {self.name} got an error: {error}") from error
        if not self._cluster.hosts.is_on(CLIENT):
            self._client = None

    def write(self, pages: range, *, fua: bool = False) -> None:
        assert self._client
        self._version += 1
        self._note_write(pages, self._version)
        data = b"".join(content(page, self._version) for page in pages)
        self._client.pwrite(data, pages.start * PAGE, nbd.CMD_FLAG_FUA if fua else 0)
        if fua:
            self._note_flush(list(pages))

    def flush(self) -> None:
        assert self._client
        self._client.flush()
        self._note_flush(list(self.image.pending))

    def _erase(self, pages: range) -> None:
        """Torus also reads zeros after a trim."""
        assert self._client
        self._note_write(pages, ZEROS)
        request = self._dice.choice([self._client.trim, self._client.zero])
        request(len(pages) * PAGE, pages.start * PAGE)

    def _commit(self) -> None:
        while not self._is_stopping:
            self.write(self._some_pages(12), fua=True)

    def _write_randomly(self) -> None:
        pause = self._pause * self._dice.choice([0.1, 1, 1, 5])
        flush_chance = self._dice.choice([0.02, 0.2, 0.2, 0.9])
        while not self._is_stopping:
            pages = self._some_pages(self._dice.choice([1, 1, 1, 1, 2, 3, 8, 16, 16, 64, 200]))
            if self._dice.random() < 0.1:
                self._erase(pages)
            else:
                self.write(pages, fua=self._dice.random() < 0.15)
            if self._dice.random() < flush_chance:
                self.flush()
            time.sleep(pause * (1 + len(pages) / 16))

    def _some_pages(self, count: int) -> range:
        first = self._dice.randrange(len(self.image.durable) - count)
        return range(first, first + count)

    def _note_write(self, pages: range, version: int) -> None:
        with self._lock:
            for image in [self.image, *self._captures]:
                image.write(pages, version)

    def _note_flush(self, pages: list[int]) -> None:
        with self._lock:
            self.image.flush(pages)
