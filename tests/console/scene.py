"""A small cluster at work, and a tour of all pages of its console."""

from pathlib import Path

from browser import DESKTOP, PHONE, Console
from lab import Lab

NBD = 10809
DAEMON = ("--class", "ssd", "--notify-dir", "/srv/notify")
PAGES = {
    "overview": "",
    "volumes": "volumes",
    "trash": "volumes/trash",
    "volume": "volume/orders-db",
    "hosts": "hosts",
    "reboot": "hosts/reboot/node-2",
    "replace": "hosts/replace/3",
    "add": "hosts/add",
    "backups": "backups",
    "events": "activity",
    "jobs": "activity/jobs",
    "audit": "activity/audit",
    "settings": "settings",
}
# Each has its labels, and the options of fio. The bursts differ in length, so that the charts have a shape.
BUSY = {
    "orders-db": ("team=shop", "--rw=randrw --bs=8k --rate_iops=60,20 --fsync=16"),
    "pve.vm-101-disk-0": (
        "team=shop",
        "--rw=randread --bs=32k --rate_iops=70 --thinktime=170s --thinktime_iotime=410s",
    ),
    "build-cache": ("team=ci", "--rw=write --bs=32k --rate_iops=30 --thinktime=500s --thinktime_iotime=230s"),
    "pvc-3f9a61c2": ("namespace=mail claim=inbox", "--rw=randrw --bs=16k --rate_iops=15,5 --fsync=8"),
}
IDLE = ("archive", "pve.vm-102-disk-0", "pve.vm-103-disk-0", "wiki")


def set_up(lab: Lab, mebibytes: int) -> None:
    """Each volume gets this much data, and has twice the size."""
    Path("/srv/nas").mkdir()
    Path("/srv/notify").mkdir()
    Path("/srv/notify/pager").write_text("#!/bin/sh\ncat\n")
    Path("/srv/notify/pager").chmod(0o755)
    lab.form(3, 2, *DAEMON)
    lab.ctl("cluster", "set", "name", "office")
    lab.ctl("backup", "store", "add", "file:///srv/nas")
    lab.ctl("notify", "add", "on-call", "--command", "pager", "--after", "1s")
    for name in (*BUSY, *IDLE):
        labels = [f"--label={it}" for it in BUSY.get(name, ("",))[0].split()]
        lab.ctl("volume", "create", name, f"{2 * mebibytes}MiB", *labels)
    lab.serve(NBD, *BUSY, *IDLE)
    for name in (*BUSY, *IDLE):
        lab.write(NBD, name, mebibytes)
    lab.stop(f"nbd{NBD}")
    lab.serve(NBD, *BUSY)
    for name, (_, options) in BUSY.items():
        lab.load(NBD, name, f"--size={mebibytes}m", *options.split())
    lab.ctl("volume", "set", "orders-db", "--snapshots", "hourly:24", "--backups", "daily:7")
    lab.ctl("snapshot", "create", "orders-db@before-upgrade")
    lab.ctl("backup", "create", "archive", "wiki", "pve.vm-101-disk-0")


def tour(console: Console, state: str, pictures: Path | None) -> None:
    """Checks each page in light and dark, and on a phone."""
    for name, address in PAGES.items():
        console.go(address)
        for look, size, is_dark in (("dark", DESKTOP, True), ("phone", PHONE, False), ("light", DESKTOP, False)):
            console.look(size, "dark" if is_dark else "light")
            console.settle()
            console.check(f"{name}, {look}")
            if pictures:
                console.page.screenshot(path=pictures / f"{name}-{state}-{look}.png", full_page=name != "overview")
