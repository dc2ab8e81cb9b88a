"""What commands have changed in a cluster. One that has not succeeded may have left the old value, or the new one."""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from cluster import Cluster
from errors import Violation


class Kind(Enum):
    VOLUME = "volume"
    SNAPSHOT = "snapshot"
    BACKUP = "backup"
    SIZE = "size of"
    LABEL = "label of"
    KEY = "key of"


class Fact(NamedTuple):
    kind: Kind
    name: str


# A volume, snapshot or backup is True if it exists. Whatever does not exist is None.
Value = bool | int | str | None


class Facts:
    def __init__(self) -> None:
        self._allowed: dict[Fact, frozenset[Value]] = {}

    def allowed(self, fact: Fact) -> frozenset[Value]:
        return self._allowed.get(fact, frozenset([None]))

    def allow(self, fact: Fact, value: Value) -> None:
        self._allowed[fact] = self.allowed(fact) | {value}

    def set(self, fact: Fact, value: Value) -> None:
        self._allowed[fact] = frozenset([value])

    def existing(self, kind: Kind) -> list[str]:
        """Those that are certain to exist, the oldest first."""
        return [fact.name for fact, values in self._allowed.items() if fact.kind == kind and values == {True}]

    def check(self, found: Mapping[Fact, Value]) -> None:
        """What was found must stay from now on."""
        for fact, allowed in self._allowed.items():
            value = found.get(fact)
            if value not in allowed:
                raise Violation(f"the {fact.kind.value} {fact.name} is {value}, and not one of {list(allowed)}")
            self.set(fact, value)


def read_facts(cluster: Cluster) -> dict[Fact, Value]:
    """All but the keys."""
    found: dict[Fact, Value] = {}
    for volume in cluster.must("volume", "list")["volumes"]:
        found[Fact(Kind.VOLUME, volume["name"])] = True
        found[Fact(Kind.SIZE, volume["name"])] = volume["size"]
        found[Fact(Kind.LABEL, volume["name"])] = volume["labels"].get("number")
    for snapshot in cluster.must("snapshot", "list")["snapshots"]:
        found[Fact(Kind.SNAPSHOT, f"{snapshot['volume']}@{snapshot['name']}")] = True
    for backup in cluster.must("backup", "list")["backups"]:
        found[Fact(Kind.BACKUP, backup["name"])] = True
    return found
