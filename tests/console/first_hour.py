"""What a new user does with one host: over plain HTTP, behind a proxy with a path prefix."""

import os
import re
import subprocess
from pathlib import Path

from browser import Console, console
from lab import Lab, lab
from playwright.sync_api import expect
from proxy import proxy

NBD = 10840


def follow_the_next_step(it: Console, lab: Lab) -> None:
    it.shows("Next step: Create a volume")
    it.shows("The cluster has 1 host")
    expect(it.view).not_to_contain_text("nothing to do")
    expect(it.view).not_to_contain_text(re.compile(r"\b(peer|ring|voter|term)s?\b", re.IGNORECASE))
    it.check("an empty cluster")
    it.fill("Create a volume", {})
    expect(it.dialog.locator("[name=replication] option:checked")).to_have_text("Default (1)")
    expect(it.dialog.locator("[name=class] option")).to_have_text(["Default (any)", "Any", "nvme"])
    expect(it.dialog.locator("[name=home] option").last).to_have_text("node-1")
    expect(it.dialog.locator("[name=cold_after_ms]")).to_have_attribute("placeholder", "Default (7 days)")
    it.page.keyboard.press("Escape")
    it.fill("Create a volume", {"history_ms": "7 days", "purpose": "scratch"})
    it.dialog.locator("[name=purpose]").select_option("archive")
    expect(it.dialog.locator("pre")).to_contain_text("SIZE --history 7d --compress --snapshots weekly:4")
    it.page.keyboard.press("Escape")
    command = "volume create photos '1 GiB' --compress --snapshots weekly:4"
    it.do("Create a volume", command, name="photos", size="1 GiB", purpose="archive")
    it.shows("sudo torusblk mount photos /mnt/photos")
    assert lab.ctl("volume", "info", "photos")["compress"]
    expect(it.row("Snapshots")).to_contain_text("Weekly, keep 4")
    it.go("")
    it.view.get_by_role("link", name="Show how to use photos").click()


def copy_the_commands_of_each_platform(it: Console, lab: Lab) -> None:
    commands = {
        "QEMU": "torus-libvirt disk photos vdb",
        "Proxmox": "torusctl volume rename photos tank.vm-VMID-disk-9",
        "Kubernetes": "torusctl kubernetes claims photos | kubectl create -f -",
    }
    for platform, command in commands.items():
        it.view.get_by_role("link", name=platform).click()
        it.shows(command)
        it.check(platform)
    labelling = it.view.locator("pre code").inner_text().splitlines()[0]
    subprocess.run(labelling, shell=True, check=True, stdout=subprocess.DEVNULL)
    it.shows("It belongs to the claim default/photos")
    it.view.get_by_role("link", name="Linux").click()
    it.view.get_by_role("button", name="Copy sudo torusblk mount").click()
    it.go("volumes")
    it.view.get_by_role("searchbox").press("Control+V")
    expect(it.view.get_by_role("searchbox")).to_have_value("sudo torusblk mount photos /mnt/photos")


def see_each_error_at_its_field(it: Console, lab: Lab) -> None:
    it.go("volumes")
    mistakes: list[tuple[dict[str, str | bool], str, str]] = [
        ({"name": "a"}, "size", "Fill this in"),
        ({"name": "my photos", "size": "1GiB"}, "name", "Use only letters"),
        ({"name": "photos", "size": "1GiB"}, "name", "already exists"),
        ({"name": "a", "size": "20"}, "size", "has no unit"),
        ({"name": "a", "size": "1GiB", "labels": "web"}, "labels", "equals sign"),
        ({"name": "a", "size": "1GiB", "labels": "a=b", "history_ms": "5 seconds"}, "history_ms", "from 10 seconds"),
        ({"name": "a", "size": "1GiB", "cold_code": "4+2"}, "cold_code", "choose another erasure code"),
    ]
    for fields, name, text in mistakes:
        it.fill("Create a volume", fields)
        it.submit()
        it.blames(name, text)
        it.page.keyboard.press("Escape")
    lab.ctl("volume", "create", "gone", "1MiB")
    it.go("volume/gone")
    it.fill("Snapshot gone", {})
    lab.ctl("volume", "delete", "gone", "--now")
    it.submit()
    expect(it.dialog.locator(".status")).to_contain_text("; the page Volumes lists the volumes")
    it.dialog.get_by_role("link", name="the page Volumes").click()
    expect(it.dialog).to_have_count(0)


def change_a_schedule_and_keep_its_zone(it: Console, lab: Lab) -> None:
    lab.ctl("volume", "set", "photos", "--snapshots", "15m:4", "--at", "02:30", "--time-zone", "Asia/Tokyo")
    it.go("volume/photos")
    it.shows("Every 15m, keep 4 at 02:30 Asia/Tokyo")
    command = "volume set photos --snapshots 15m:4 --at 03:00 --time-zone Asia/Tokyo"
    it.do("Schedule photos", command, snapshots_at="03:00")
    it.shows("at 03:00 Asia/Tokyo")
    it.do("Schedule photos", "volume set photos --snapshots '15m:4 daily:7'", snapshots="other", snapshots_daily="7")
    it.shows("Every 15m, keep 4; daily, keep 7")
    own = {"snapshots_monthly": "3", "snapshots_period": "30 minutes", "snapshots_count": "2"}
    it.do("Schedule photos", "volume set photos --snapshots '30m:2 daily:7 monthly:3'", snapshots="other", **own)
    it.shows("Every 30m, keep 2; daily, keep 7; monthly, keep 3 at 03:00 Asia/Tokyo")
    it.do("Schedule photos", "volume set photos --snapshots default", snapshots="default")
    it.shows("It has no schedule")


def change_one_schedule_and_keep_the_others(it: Console, lab: Lab) -> None:
    for store in ("nas", "vault"):
        Path("/srv", store).mkdir()
        lab.ctl("backup", "store", "add", f"file:///srv/{store}")
    for name in ("db", "wal"):
        lab.ctl("volume", "create", name, "1MiB")
    lab.ctl("volume", "set", "db", "--snapshots", "daily:3", "--at", "12:00")
    lab.ctl("volume", "set", "db", "wal", "--together", "--backups", "daily:7", "--store", "nas", "--at", "02:30")
    lab.ctl("volume", "set", "db", "--backups", "monthly:24", "--store", "vault")

    def schedules() -> dict[str | None, tuple[str, str | None, list[str]]]:
        rows = lab.ctl("backup", "status", "db")["volumes"]
        return {row["store"]: (row["schedule"], row["at"], row["together"]) for row in rows}

    others: dict[str | None, object] = {None: ("daily:3", "12:00", []), "vault": ("monthly:24", None, [])}
    it.go("volume/db")
    it.shows("Monthly, keep 24")
    it.do("Schedule db", "volume set db wal --backups weekly:4 --store nas", backups="weekly:4")
    assert schedules() == others | {"nas": ("weekly:4", "02:30", ["wal"])}
    it.go("volumes")
    for name in ("db", "wal"):
        it.row(name).get_by_role("checkbox").check()
    it.do("Schedule 2 volumes", "volume set db wal --backups daily:7 --store nas", backups="daily:7")
    assert schedules() == others | {"nas": ("daily:7", "02:30", ["wal"])}


def give_the_keys_of_a_bucket(it: Console, lab: Lab) -> None:
    it.go("backups")
    it.fill("Add a backup store", {"url": "s3://bucket/torus", "endpoint": "http://node-1:8080", "key_id": "ID"})
    it.submit()
    it.blames("key_secret", "Give both keys")
    it.dialog.locator("[name=key_secret]").fill("hidden")
    expect(it.dialog.locator("pre")).to_contain_text("--s3-keys FILE")
    with it.page.expect_request(lambda request: request.method == "POST") as sent:
        it.submit()
    assert r"aws_access_key_id=ID\naws_secret_access_key=hidden" in str(sent.value.post_data)
    # That server is the proxy, which has no buckets.
    it.blames("url", "404")
    it.page.keyboard.press("Escape")


def change_the_default_copies(it: Console, lab: Lab) -> None:
    it.go("settings")
    for before, copies in (("1", "2"), ("2", "1")):
        expect(it.view.locator("dt:text-is('Copies') + dd")).to_have_text(before)
        it.do("Copies of all volumes", f"cluster set copies {copies}", copies=copies)
        assert lab.ctl("volume", "info", "photos")["replication"] == int(copies)
    it.go("volume/photos")


def run_out_of_space(it: Console, lab: Lab) -> None:
    lab.ctl("volume", "set", "photos", "--no-compress")
    lab.serve(NBD, "photos")
    lab.load(NBD, "photos", "--rw=write", "--bs=1m", "--fsync=4", "--continue_on_error=all", "--rate=40m")
    it.refuses("Grow photos", "the cluster that is out of space")
    expect(it.view.locator(".heading .badge")).to_have_text("out of space")
    it.view.locator(".problem.critical").get_by_role("link", name="Add a disk or a host").first.click()
    it.shows("sudo torusctl disk add DEVICE")
    it.go("")
    expect(it.view.locator("h1")).to_contain_text(re.compile("^The cluster is out of space"))
    expect(it.view).not_to_contain_text("Next step")


JOBS = [
    follow_the_next_step,
    copy_the_commands_of_each_platform,
    see_each_error_at_its_field,
    change_a_schedule_and_keep_its_zone,
    change_one_schedule_and_keep_the_others,
    give_the_keys_of_a_bucket,
    change_the_default_copies,
    run_out_of_space,
]

if __name__ == "__main__":
    with lab("128MiB") as cluster, proxy() as address, console() as browser:
        os.environ["TORUS_CLUSTER"] = "node-1:40000"
        cluster.daemon(1, 0, "--class", "nvme")
        cluster.ctl("init", "--replication", "1")
        cluster.ctl("wait", "--healthy")
        browser.page.goto(f"{address}#{cluster.ctl('console')['url'].split('#')[1]}")
        expect(browser.page.locator("#session")).to_contain_text("Log out")
        assert not browser.page.evaluate("isSecureContext")
        for job in JOBS:
            job(browser, cluster)
            print(f"{job.__name__.replace('_', ' ')}: ok", flush=True)
