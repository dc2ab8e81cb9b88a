"""A power cut damages nothing and restores no disk. So each report of that is a fault."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from cluster import Cluster
from errors import Violation
from hosts import CLIENT
from waiting import in_background

FALSE_PROBLEMS = {
    "data-damaged",
    "blocks-not-found",
    "metadata-differs",
    "store-failed",
    "file-lost",
    "old-backup-damaged",
}
# The problem of a restored disk has no code of its own.
FALSE_MESSAGE = "earlier state, so it may lack"
FALSE_LINES = ["gone back in time", "is damaged", "metadata-damaged", "flipped bit", "panicked"]


@contextmanager
def watching_health(cluster: Cluster) -> Iterator[None]:
    """Also finds the alarms that end by themselves."""
    has_ended = threading.Event()

    def watch() -> None:
        while not has_ended.wait(1):
            answer = cluster.ctl("health")
            # Without a majority, it prints only an error.
            problems = answer.json().get("problems", []) if answer.output else []
            for problem in problems:
                if problem["code"] in FALSE_PROBLEMS or FALSE_MESSAGE in problem["message"]:
                    raise Violation(f"a false alarm: {problem['code']}: {problem['message']}")

    watcher = in_background(watch)
    try:
        yield
    finally:
        has_ended.set()
    watcher.result()


def check_logs(cluster: Cluster) -> None:
    for host in [CLIENT, *cluster.hosts.peers]:
        for line in cluster.log(host).splitlines():
            if any(part in line for part in FALSE_LINES):
                raise Violation(f"a false alarm on host {host}: {line}")


def check_undamaged(cluster: Cluster) -> None:
    """All hosts are on. The cluster must become healthy by itself."""
    cluster.wait_until_healthy()
    scrub = cluster.must("scrub")
    if scrub["damaged_copies"] or scrub["lost_blocks"]:
        raise Violation(f"a scrub finds damage: {scrub}")
