"""walk.py URL TOKEN: calls the operations on volumes, backups and peers with the generated client."""

import sys
import time
from collections.abc import Callable

import httpx
from torus import AuthenticatedClient, models
from torus.api.backups import create_backup, delete_backup, list_backups, restore_backup, verify_backup
from torus.api.events import list_events
from torus.api.health import get_health
from torus.api.jobs import get_job
from torus.api.peers import add_peer, check_removal, drain_peer, list_peers, ok_to_stop
from torus.api.status import get_status
from torus.api.stores import list_stores
from torus.api.trash import list_trash, purge_volume, undelete_volume
from torus.api.user import get_user
from torus.api.volumes import (
    clone_history,
    clone_volume,
    create_snapshot,
    create_volume,
    delete_snapshot,
    delete_volume,
    flatten_volume,
    get_history,
    get_schedules,
    get_volume,
    list_snapshots,
    list_volumes,
    protect_snapshot,
    rename_volume,
    resize_volume,
    restore_snapshot,
    rewind_volume,
    set_schedules,
    set_volume,
)

MIB = 1 << 20
client = AuthenticatedClient(sys.argv[1], sys.argv[2], raise_on_unexpected_status=True)


def expect[T](kind: type[T], answer: object) -> T:
    assert isinstance(answer, kind), answer
    return answer


def wait_for[T](what: str, seconds: int, find: Callable[[], T]) -> T:
    deadline = time.monotonic() + seconds
    while not (found := find()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.2)
    return found


class Auditor:
    """Checks that each change that succeeds adds to the audit trail."""

    # These only read or check, although they are no GET.
    HARMLESS = ("/verify", "/check-removal", "/scrubs")

    def __init__(self) -> None:
        self.http = httpx.Client(base_url=sys.argv[1], headers={"Authorization": f"Bearer {sys.argv[2]}"})
        self.last = 0

    def has_grown(self) -> bool:
        former = self.last
        changes = self.http.get("/api/v1/audit", params={"after": former}).json()["changes"]
        self.last = changes[-1]["number"] if changes else former
        return self.last > former

    def before(self, request: httpx.Request) -> None:
        if request.method != "GET":
            self.has_grown()

    def after(self, response: httpx.Response) -> None:
        method, path = response.request.method, response.request.url.path
        if method != "GET" and response.status_code == 200 and not path.endswith(self.HARMLESS):
            response.read()
            if response.json().get("changed", True):
                wait_for(f"the entry of {method} {path} in the audit trail", 10, self.has_grown)


auditor = Auditor()
client.get_httpx_client().event_hooks = {"request": [auditor.before], "response": [auditor.after]}


def has_succeeded(started: models.Job) -> bool:
    job = expect(models.Job, get_job.sync(started.id, client=client))
    assert job.error is None, job
    return job.state == models.JobState.SUCCEEDED


def done(answer: object) -> None:
    """Waits until a change has succeeded."""
    assert not isinstance(answer, models.Error), answer
    if isinstance(answer, models.Job):
        wait_for(f"the end of {answer}", 120, lambda: has_succeeded(answer))


def volume(name: str) -> models.ListedRecord:
    return expect(models.ListedRecord, get_volume.sync(name, client=client))


def names(answer: object) -> list[str]:
    return [it.name for it in expect(models.Volumes, answer).volumes]


def volumes_and_snapshots() -> None:
    new = models.VolumeCreation("old", "8MiB", settings=models.Settings(compress=True))
    done(create_volume.sync(client=client, body=new))
    assert expect(models.Error, create_volume.sync(client=client, body=new)).code == "already-exists"
    done(rename_volume.sync("old", client=client, body=models.Renaming("db")))
    for changes in True, False:
        answer = set_volume.sync("db", client=client, body=models.Settings(iops=500))
        assert expect(models.VolumeChange, answer).changed == changes
    done(create_snapshot.sync("db", client=client, body=models.SnapshotCreation("first")))
    done(resize_volume.sync("db", client=client, body=models.Resizing(16 * MIB)))
    assert volume("db").size == 16 * MIB
    done(restore_snapshot.sync("db", "first", client=client))
    assert volume("db").size == 8 * MIB
    done(clone_volume.sync("db", client=client, body=models.Cloning("copy", snapshot="first")))
    assert volume("copy").parent == "db@first"
    done(flatten_volume.sync("copy", client=client))
    for protected in True, False:
        done(protect_snapshot.sync("db", "first", client=client, body=models.Protection(protected)))
        assert isinstance(delete_snapshot.sync("db", "first", client=client), models.Error) == protected
    assert not expect(models.Snapshots, list_snapshots.sync("db", client=client)).snapshots


def history() -> None:
    new = models.VolumeCreation("log", "8MiB", settings=models.Settings(history_ms=60_000))
    done(create_volume.sync(client=client, body=new))
    done(create_snapshot.sync("log", client=client, body=models.SnapshotCreation("opened")))
    [covered] = wait_for(
        "the history to begin", 30, lambda: expect(models.History, get_history.sync("log", client=client)).covered
    )
    second = f"@{covered.last_ms // 1000}"
    done(clone_history.sync("log", client=client, body=models.HistoryCloning(name="then", as_of=second)))
    assert volume("then").parent == "log@(history)"
    done(rewind_volume.sync("log", client=client, body=models.Rewinding(second)))
    assert expect(models.Error, rewind_volume.sync("db", client=client, body=models.Rewinding(second))).hint
    for name in "then", "log":
        done(delete_volume.sync(name, client=client, force=True))
        done(purge_volume.sync(name, client=client))


def trash() -> None:
    done(delete_volume.sync("copy", client=client))
    done(undelete_volume.sync("copy", client=client, body=models.Undeletion("back")))
    assert names(list_volumes.sync(client=client)) == ["db", "back"]
    done(delete_volume.sync("back", client=client))
    assert names(list_trash.sync(client=client)) == ["back"]
    done(purge_volume.sync("back", client=client))
    assert names(list_trash.sync(client=client)) == []


def backups() -> None:
    assert expect(models.Stores, list_stores.sync(client=client)).stores[0].name == "nas"
    done(create_backup.sync("db", client=client, body=models.BackupCreation()))
    [backup] = expect(models.BackupList, list_backups.sync(client=client, volume="db")).backups
    name = backup.name.split("@")[1]
    done(verify_backup.sync("db", name, client=client))
    done(restore_backup.sync("db", name, client=client, body=models.Restoring(name="restored", wait=True)))
    assert volume("restored").compress
    done(delete_backup.sync("db", name, client=client))
    assert not expect(models.BackupList, list_backups.sync(client=client)).backups
    done(set_schedules.sync("restored", client=client, body=models.Schedules(snapshots="daily:7")))
    [target] = expect(models.BackupsRecord, get_schedules.sync("restored", client=client)).volumes
    assert target.schedule == "daily:7"


def cluster() -> None:
    user = expect(models.User, get_user.sync(client=client)).user
    assert any(it.subject == user for it in expect(models.EventList, list_events.sync(client=client)).events)
    assert not expect(models.Warnings, check_removal.sync(3, client=client)).warnings
    done(expect(models.Job, drain_peer.sync(3, client=client, prefer="respond-async")))
    assert not expect(models.Peers, list_peers.sync(client=client)).peers[2].member
    assert "peer-unused" in [it.code for it in expect(models.HealthRecord, get_health.sync(client=client)).problems]
    verdict = expect(models.Verdict, ok_to_stop.sync(3, client=client))
    assert verdict.ok_to_stop != bool(verdict.reasons)
    done(add_peer.sync(3, client=client))
    assert expect(models.Status, get_status.sync(client=client)).ring.peers == 3


if __name__ == "__main__":
    for part in volumes_and_snapshots, history, trash, backups, cluster:
        part()
        print(f"{part.__name__}: ok")
