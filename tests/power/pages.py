"""Numbered pages, and the versions of them that a volume may have after a power cut."""

import random
import struct
from collections.abc import Callable, Iterable

from disks import MIB
from errors import Violation

PAGE = 4096
# The page, its version, and the mark by which disk.c knows it.
HEADER = struct.Struct("<QQ8s")
NOISE = random.Random(0).randbytes(MIB)
ZEROS = 0


def content(page: int, version: int) -> bytes:
    """Every second version can be compressed. Each sector differs from that of other versions, so a tear shows."""
    if version == ZEROS:
        return bytes(PAGE)
    start = (version * 7919 + page * 104729) % (MIB - PAGE)
    body = NOISE[start : start + PAGE] if version % 2 else NOISE[start : start + 256] * 16
    return HEADER.pack(page, version, b"NUMBERED") + body[HEADER.size :]


class Image:
    """What a volume, a snapshot or a backup may contain."""

    def __init__(self, durable: Iterable[int]) -> None:
        # The version of each page.
        self.durable = list(durable)
        # The later versions of some pages, which were written but not flushed. The newest is the last.
        self.pending: dict[int, list[int]] = {}

    def copy(self) -> "Image":
        copy = Image(self.durable)
        copy.pending = {page: list(versions) for page, versions in self.pending.items()}
        return copy

    def newest(self) -> "Image":
        """What it contains if nothing was lost."""
        image = self.copy()
        image.flush(self.pending)
        return image

    def write(self, pages: Iterable[int], version: int) -> None:
        for page in pages:
            self.pending.setdefault(page, []).append(version)

    def flush(self, pages: Iterable[int]) -> None:
        for page in list(pages):
            self.durable[page] = self.pending.pop(page)[-1]

    def check(self, name: str, read: Callable[[int, int], bytes | bytearray]) -> None:
        """`read` takes a length and an offset. What it returns must stay from now on."""
        for offset in range(0, len(self.durable) * PAGE, MIB):
            data = read(MIB, offset)
            for start in range(0, MIB, PAGE):
                self._check_page(name, (offset + start) // PAGE, bytes(data[start : start + PAGE]))

    def _check_page(self, name: str, page: int, found: bytes) -> None:
        _, version, _ = HEADER.unpack_from(found)
        if found != content(page, version):
            raise Violation(f"page {page} of {name} is garbage")
        allowed = [self.durable[page], *self.pending.pop(page, [])]
        if version not in allowed:
            raise Violation(f"page {page} of {name} has version {version}, and not one of {allowed}")
        self.durable[page] = version
