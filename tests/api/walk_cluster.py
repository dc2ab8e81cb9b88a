"""walk_cluster.py URL TOKEN FOLDER: calls the operations on the cluster with the generated client, after walk.py."""

import sys
from pathlib import Path

from torus import models
from torus.api.audit import list_changes
from torus.api.backups import create_backup
from torus.api.cluster import get_cluster, lend_reserve, set_cluster
from torus.api.jobs import list_jobs
from torus.api.join_tokens import create_join_token, list_join_tokens, revoke_join_token
from torus.api.load import list_loads
from torus.api.logins import get_login, list_logins, revoke_login
from torus.api.members import get_members
from torus.api.mirrors import add_mirror, get_mirror, remove_mirror
from torus.api.peers import begin_maintenance, end_maintenance, get_peer, transfer_leader
from torus.api.receivers import add_receiver, get_receiver, remove_receiver
from torus.api.ring import get_ring, plan_ring, set_ring
from torus.api.schedules import get_default_schedules, set_default_schedules
from torus.api.scrubs import list_scrubs, scrub
from torus.api.space import get_space
from torus.api.stores import add_store, get_store, prune_backups, remove_store, restore_backups, set_store
from torus.api.users import create_credentials, get_credentials, revoke_credentials
from torus.api.volumes import create_volume, delete_volume
from walk import MIB, client, done, expect, volume


def settings() -> None:
    done(set_cluster.sync(client=client, body=models.ClusterChange(cluster_name="lab", heal_after_ms=None)))
    done(begin_maintenance.sync(1, client=client, body=models.Maintenance(for_ms=60_000)))
    now = expect(models.ClusterSettings, get_cluster.sync(client=client))
    assert (now.cluster_name, now.heal_after_ms) == ("lab", None) and now.maintenance_until_ms.to_dict()
    assert not expect(models.ClusterSettings, end_maintenance.sync(1, client=client)).maintenance_until_ms.to_dict()
    assert expect(models.ClusterSettings, lend_reserve.sync(client=client, body=models.Loan())).reserve_lent_until_ms
    done(lend_reserve.sync(client=client, body=models.Loan(for_ms=0)))
    assert len(expect(models.RingPlan, plan_ring.sync(client=client, remove="3")).peers) == 3
    done(set_ring.sync(client=client, body=models.RingChange(replication=3)))
    assert expect(models.RingRecord, get_ring.sync(client=client)).replication == 3
    assert expect(models.Space, get_space.sync(client=client)).replication == 3
    done(set_default_schedules.sync(client=client, label="a", body=models.Schedules(snapshots="daily:2")))
    [default] = expect(models.DefaultSchedules, get_default_schedules.sync(client=client)).defaults
    assert (default.label, default.schedule) == ("a", "daily:2")


def users_and_receivers() -> None:
    done(create_credentials.sync(client=client, body=models.CredentialsCreation("eve", models.RoleName.VIEWER)))
    assert expect(models.CredentialsRecord, get_credentials.sync("eve", client=client)).user == "viewer/eve"
    [login] = expect(models.Logins, list_logins.sync(client=client, name="eve")).logins
    done(revoke_login.sync(login.id, client=client))
    assert expect(models.Error, get_login.sync(login.id, client=client)).code == "not-found"
    done(revoke_credentials.sync("eve", client=client))
    assert expect(models.Error, get_credentials.sync("eve", client=client)).code == "not-found"
    token = expect(models.CreatedJoinToken, create_join_token.sync(client=client, body=models.JoinTokenCreation()))
    done(revoke_join_token.sync(token.id, client=client))
    left = expect(models.JoinTokens, list_join_tokens.sync(client=client)).tokens
    assert token.secret and token.id not in [it.id for it in left]
    new = models.ReceiverCreation(models.NewChannel(command="page"), "pager", no_test=True)
    done(add_receiver.sync(client=client, body=new))
    assert expect(models.ReceiverRecord, get_receiver.sync("pager", client=client)).channel == "command page"
    done(remove_receiver.sync("pager", client=client))


def stores_and_mirrors() -> None:
    folder = Path(sys.argv[3], "second")
    folder.mkdir()
    done(add_store.sync(client=client, body=models.StoreCreation(f"file://{folder}")))
    done(
        set_store.sync("second", client=client, body=models.StorePatch(settings=models.StoreUse(bytes_per_second=MIB)))
    )
    assert expect(models.StoreRecord, get_store.sync("second", client=client)).bytes_per_second == MIB
    done(create_volume.sync(client=client, body=models.VolumeCreation("lost", 8 * MIB)))
    done(create_backup.sync("lost", client=client, body=models.BackupCreation(store="second")))
    done(delete_volume.sync("lost", client=client, force=True))
    done(restore_backups.sync("second", client=client, body=models.RestoringMany(all_=True, wait=True)))
    assert volume("lost").size == 8 * MIB
    done(prune_backups.sync("second", client=client, body=models.Pruning(keep="daily:1")))
    done(remove_store.sync("second", client=client))
    done(add_mirror.sync(client=client, body=models.MirrorCreation(volumes=["lost"], every_ms=60_000)))
    assert expect(models.MirrorRecord, get_mirror.sync("lost", client=client)).role == "primary"
    done(remove_mirror.sync("lost", client=client))


def monitoring() -> None:
    done(scrub.sync(client=client, body=models.ScrubScope()))
    assert len(expect(models.ScrubRounds, list_scrubs.sync(client=client)).peers) == 3
    assert [it.name for it in expect(models.Loads, list_loads.sync(client=client, name="d*")).volumes] == ["db"]
    assert len(expect(models.JobList, list_jobs.sync(client=client, operation="scrub")).jobs) == 1
    first = expect(models.AuditTrail, list_changes.sync(client=client, limit=2))
    second = expect(models.AuditTrail, list_changes.sync(client=client, limit=2, after=first.next_))
    assert second.changes[0].number == first.changes[1].number + 1
    done(transfer_leader.sync(1, client=client))
    address = expect(models.Peer, get_peer.sync(1, client=client)).address
    assert expect(models.Group, get_members.sync(client=client)).leader == address


for part in settings, users_and_receivers, stores_and_mirrors, monitoring:
    part()
    print(f"{part.__name__}: ok")
