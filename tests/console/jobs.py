"""jobs.py [FOLDER [MINUTES]]: does the everyday jobs in the console, and checks what the cluster has made of them."""

import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import scene
from browser import DESKTOP, PHONE, PICTURES, Console, console
from lab import Lab, lab, wait_for
from playwright.sync_api import expect

MINUTES = int(sys.argv[2]) if len(sys.argv) > 2 else 0


def info(lab: Lab, name: str) -> Any:
    return lab.ctl("volume", "info", name)


def select(it: Console, *names: str) -> None:
    for name in names:
        it.view.get_by_role("checkbox", name=f"Select {name}", exact=True).check()


def log_in_by_a_link(it: Console, lab: Lab) -> None:
    it.page.goto("http://127.0.0.1:4081/#volumes")
    it.shows("orders-db")
    it.button("Create a volume").click()
    expect(it.page.locator("#password")).to_be_focused()
    it.check("the login")
    url = lab.ctl("-C", "node-1:40000", "console")["url"]
    it.page.goto(url)
    expect(it.page.locator("#session")).to_contain_text("Log out admin/")
    assert "login" not in it.page.url
    other = it.page.context.new_page()
    other.goto(url)
    expect(other.locator("#login-error")).to_contain_text("has been used")
    expect(other.locator("#session")).to_contain_text("Log out admin/")
    other.close()


def look_at_every_page(it: Console, lab: Lab) -> None:
    time.sleep(60 * MINUTES)
    it.shows("The cluster is healthy")
    scene.tour(it, "healthy", PICTURES)
    it.go("")
    it.shows(re.compile(r"write [1-9]"))
    assert it.page.evaluate("document.querySelector('.halves').getBoundingClientRect().bottom <= innerHeight")
    it.view.get_by_role("img", name="Throughput").press("ArrowLeft")
    expect(it.view.locator(".tip")).to_contain_text(":")
    it.view.get_by_role("link", name="Month").click()
    expect(it.page).to_have_url(re.compile("span=month"))


def search_filter_and_sort(it: Console, lab: Lab) -> None:
    it.page.keyboard.press("/")
    it.page.keyboard.type("inbox")
    it.check("the search")
    it.page.keyboard.press("Enter")
    it.shows("claim mail/inbox")
    it.go("volumes")
    it.view.get_by_role("searchbox").fill("team=shop")
    it.button("Volume").click()
    it.button("Volume").click()
    it.page.reload()
    expect(it.view.locator("tbody tr")).to_have_text([re.compile("guest 101"), re.compile("orders-db")])


def create_a_volume_and_see_text_as_text(it: Console, lab: Lab) -> None:
    it.go("volumes")
    it.fill("Create a volume", {"name": "new", "size": "<img src=x>"})
    expect(it.dialog).to_contain_text("torusctl volume create new '<img src=x>'")
    it.submit()
    it.blames("size", "<img src=x>")
    expect(it.page.locator("img")).to_have_count(0)
    it.page.keyboard.press("Escape")
    command = "volume create new 8MiB --compress --iops 500 --label a=b --snapshots daily:7"
    it.do(
        "Create a volume",
        command,
        name="new",
        size="8MiB",
        iops="500",
        labels="a=b",
        compress="on",
        snapshots="daily:7",
    )
    new = info(lab, "new")
    assert (new["limits"]["iops"], new["labels"], new["compress"]) == (500, {"a": "b"}, True), new


def change_grow_and_rename_it(it: Console, lab: Lab) -> None:
    it.go("volume/new")
    command = "volume set new --cold-after 30d --iops off --burst 10s --label a= --label c=d"
    it.do("Settings of new", command, iops="", burst_ms="10 seconds", labels="c=d", cold_after_ms="30 days")
    it.do("Grow new", "volume resize new 16MiB", size="16MiB")
    it.fill("Rename new", {"name": "data"})
    it.submit()
    expect(it.button("Grow data")).to_be_visible()
    new = info(lab, "data")
    assert (new["limits"]["iops"], new["limits"]["burst_ms"], new["labels"]) == (None, 10_000, {"c": "d"}), new
    assert (new["size"], new["compress"], new["cold_after_ms"]) == (16 << 20, True, 30 * 86_400_000), new


def snapshot_clone_and_roll_back(it: Console, lab: Lab) -> None:
    it.go("volume/data")
    it.do("Snapshot data", "snapshot create data@first", name="first")
    it.do("Grow data", "volume resize data 32MiB", size="32MiB")
    it.do("Clone data@first", "volume clone data@first copy", name="copy")
    it.refuses("Delete data@first", "has the clone copy")
    it.fill("Roll back to data@first", {})
    expect(it.dialog.locator(".danger")).to_be_disabled()
    it.page.keyboard.press("Escape")
    it.do("Roll back to data@first", "snapshot restore data@first", confirm="data")
    assert info(lab, "data")["size"] == 16 << 20


def next_second() -> int:
    second = int(time.time()) + 1
    wait_for("a second begins", lambda: time.time() >= second)
    return second


def find_a_second_and_go_back_to_it(it: Console, lab: Lab) -> None:
    lab.ctl("volume", "create", "ledger", "16MiB")
    it.go("volume/ledger")
    it.do("Settings of ledger", "volume set ledger --history 1h", history_ms="60 minutes")
    lab.serve(10830, "ledger")
    lab.write(10830, "ledger", 1)
    second = next_second()
    lab.write(10830, "ledger", 8)
    next_second()
    it.button("Refresh").click()
    it.refuses("Rewind ledger", "is in use by torusblk")
    chart = it.view.get_by_role("img", name="Changes in each 1 s")
    expect(chart).to_have_attribute("aria-label", re.compile("up to [48] MiB"))
    chart.click()
    it.shows("As it was on")
    it.go(f"volume/ledger?at={second}")
    it.do("Clone ledger from its history", "volume clone ledger --as-of 20", name="ledger-before")
    assert info(lab, "ledger-before")["space"]["mapped"] == 1 << 20
    lab.stop("nbd10830")
    it.do("Rewind ledger", "volume rewind ledger --to 20")
    assert info(lab, "ledger")["used"] == 1 << 20


def delete_and_undelete(it: Console, lab: Lab) -> None:
    it.go("volume/orders-db")
    it.refuses("Delete orders-db", "is in use by torusblk")
    it.go("volume/copy")
    it.do("Delete copy", "volume delete copy")
    it.shows("no such volume")
    it.do("Undelete copy", "volume undelete id:", name="back")
    assert info(lab, "back")["parent"] == "data@first"


def act_on_several_volumes(it: Console, lab: Lab) -> None:
    names = ["pve.vm-102-disk-0", "pve.vm-103-disk-0"]
    it.go("volumes")
    select(it, *names)
    it.do("Snapshot 2 volumes", f"snapshot create {names[1]}@both", name="both")
    it.do("Settings of 2 volumes", f"volume set {names[0]} {names[1]} --label team=web", labels="team=web")
    it.do("Back up 2 volumes", f"backup create {names[0]} {names[1]} --store nas")
    for name in names:
        assert info(lab, name)["labels"] == {"team": "web"}
        assert "both" in [own["name"] for own in info(lab, name)["snapshots"]]
    # Snapshots go only if the user says so.
    it.fill("Delete 2 volumes", {"confirm": "2 volumes"})
    expect(it.dialog.locator("pre")).not_to_contain_text("--force")
    it.submit()
    it.blames("force", "Tick this")
    it.page.keyboard.press("Escape")
    it.do("Delete 2 volumes", f"volume delete {names[0]} {names[1]} --force", force=True, confirm="2 volumes")


def set_schedules(it: Console, lab: Lab) -> None:
    it.go("volume/wiki")
    command = "volume set wiki --backups daily:7 --store nas --at 02:30"
    it.do("Schedule wiki", command, backups="daily:7", backups_at="02:30")
    expect(it.row("Daily, keep 7 at 02:30")).to_contain_text("Backups in nas")
    it.go("backups")
    it.do(
        "Set a default",
        "backup default --snapshots weekly:4 --label tier=gold",
        snapshots="weekly:4",
        label="tier=gold",
    )
    expect(it.row("tier=gold")).to_contain_text("Weekly, keep 4")


def see_what_would_be_freed_and_why_it_is_slow(it: Console, lab: Lab) -> None:
    it.go("volume/archive")
    it.button("Measure the backups").click()
    expect(it.row("Backup in nas").locator("[data-name='Would free']")).to_contain_text("MiB")
    it.go("volume/orders-db")
    expect(it.row("before-upgrade").locator("[data-name='Would free']")).to_contain_text("B")
    it.do("Settings of orders-db", "volume set orders-db --iops 10", iops="10")
    it.shows("Its limits (10 IOPS) hold it back")
    lab.ctl("volume", "set", "orders-db", "--iops", "off")


def restore_volumes_that_are_gone(it: Console, lab: Lab) -> None:
    lab.ctl("volume", "delete", "archive", "--force", "--now")
    it.go("backups")
    it.shows("Restore 3 missing volumes")
    select(it, "pve.vm-102-disk-0")
    it.do("Restore the 1 volume selected", "backup restore pve.vm-102-disk-0@")
    it.do("Restore archive", "backup restore archive@")
    it.do("Restore 1 missing volume", "backup restore --all --store nas")
    assert info(lab, "archive") and info(lab, "pve.vm-103-disk-0")["labels"] == {"team": "web"}
    lab.serve(scene.NBD + 1, "archive")
    read = ["qemu-io", "-f", "raw", "-c", "read -P 0x5a 0 8M", f"nbd://127.0.0.1:{scene.NBD + 1}/archive"]
    subprocess.run(read, check=True, stdout=subprocess.DEVNULL)
    it.go("volume/archive")
    it.do("Evict archive", "volume evict archive", confirm="archive")
    lab.kill(f"nbd{scene.NBD + 1}")


def add_a_store_and_a_mirror(it: Console, lab: Lab) -> None:
    Path("/srv/far").mkdir()
    it.go("settings")
    secret = "a long passphrase"
    command = "backup store add file:///srv/far --passphrase-file FILE"
    it.do("Add a backup store", command, url="file:///srv/far", passphrase=secret, again=secret)
    it.do("Change store far", "backup store set far --rate 5MiB", bytes_per_second="5 MiB")
    expect(it.row("file:///srv/far")).to_contain_text("encrypted, at most 5 MiB/s")
    it.go("backups")
    it.do("Add a mirror", "mirror add wiki --to far --every 1m", volumes="wiki", store="far")
    expect(it.row("through far")).to_contain_text("no complete copy yet")
    it.do("Remove mirror wiki", "mirror remove wiki", confirm="wiki")


def import_an_image_and_take_over_a_mirror(it: Console, lab: Lab) -> None:
    def abroad(*arguments: str) -> Any:
        return lab.ctl(*arguments, TORUS_CLUSTER="node-1:40009", XDG_CONFIG_HOME="/srv/abroad")

    image = f"nbd://127.0.0.1:{scene.NBD + 9}/image"
    lab.ctl("volume", "create", "image", "4MiB")
    lab.serve(scene.NBD + 9, "image")
    lab.write(scene.NBD + 9, "image", 4)
    it.go("volumes")
    it.do("Import an image", f"volume import {image} imported", url=image, name="imported")
    lab.ctl("volume", "export", "imported", "/srv/image")
    lab.daemon(1, 9)
    abroad("init", "--replication", "1")
    abroad("backup", "store", "add", "file:///srv/nas")
    abroad("volume", "import", "/srv/image", "branch")
    abroad("mirror", "add", "branch")
    wait_for("the store has the mirror", lambda: any(Path("/srv/nas").glob("**/mirrors/branch/1")))
    it.go("backups")
    it.do("Follow a mirror", "mirror follow branch --from nas", name="branch", store="nas")
    abroad("mirror", "demote", "branch")
    it.do("Promote mirror branch", "mirror promote branch")
    lab.ctl("volume", "export", "branch", "/srv/copy")
    assert Path("/srv/copy").read_bytes() == b"\x5a" * (4 << 20)
    it.do("Remove mirror branch", "mirror remove branch", confirm="branch")
    lab.kill("node-1.disk9")
    lab.stop(f"nbd{scene.NBD + 9}")
    for name in ("image", "imported", "branch"):
        lab.ctl("volume", "delete", name, "--now", "--force")


def change_the_cluster_and_test_a_receiver(it: Console, lab: Lab) -> None:
    it.go("settings")
    it.do("Change the cluster", "cluster set heal-after 20m", heal_after_ms="20 minutes")
    it.do("Change the defaults", "cluster set compress on", compress="on")
    settings = lab.ctl("cluster", "get")
    assert (settings["heal_after_ms"], settings["compress"]) == (1_200_000, True), settings
    it.do("Test receiver on-call", "notify test on-call")
    expect(it.row("on-call")).to_contain_text("This is a test message")
    it.fill("Add a receiver", {"name": "chat", "kind": "webhook", "webhook": "http://127.0.0.1:9/"})
    it.submit()
    expect(it.dialog.locator(".status .critical")).to_contain_text(re.compile("[Cc]annot send"))
    it.page.keyboard.press("Escape")


def add_a_viewer_who_looks_from_another_host(it: Console, lab: Lab) -> None:
    command = "credentials create app --role client --volume wiki --volume data:ro --ttl 14d"
    it.do("Add a user", command, name="app", role="client", volumes="wiki", readable="data", ttl="14 days")
    it.secret()
    it.do("Add a user", "credentials create eve --role viewer", name="eve")
    token = it.secret()
    files = ["-keyout", "/srv/server-key.pem", "-out", "/srv/server-cert.pem"]
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=a", *files],
        check=True,
        capture_output=True,
    )
    lab.kill("node-3.disk0")
    lab.daemon(3, 0, *scene.DAEMON, http="node-3:4443", tls="/srv")
    eve = Console(it.page.context.new_page())
    eve.page.goto("http://node-3:4443/")
    expect(eve.page.locator("body")).to_contain_text("--http-tls")
    eve.page.goto("https://node-3:4443/#volumes")
    for password, answer in (("wrong", "password is wrong"), (token, "orders-db")):
        eve.page.locator("#password").fill(password)
        eve.page.keyboard.press("Enter")
        expect(eve.page.locator("main")).to_contain_text(answer)
    eve.refuses("Create a volume", "The role of viewer/eve does not allow this")
    expect(it.button("End token of viewer/eve")).to_be_visible()
    it.do("Revoke viewer/eve", "credentials revoke", confirm="viewer/eve")
    expect(eve.page.locator("#password")).to_be_visible()
    expect(eve.view).to_be_empty()
    wait_for("its daemon is back", lambda: all(peer["state"] == "up" for peer in lab.peers()))
    eve.page.goto(lab.ctl("-C", "node-3:40000", "console")["url"])
    eve.shows("The cluster is")
    eve.page.close()


def reboot_a_host(it: Console, lab: Lab) -> None:
    it.go("hosts")
    it.view.get_by_role("link", name="Reboot node-2").click()
    it.step("Put it in maintenance")
    it.do("Start maintenance on node-2", "cluster maintenance on --host node-2 --for 1h")
    it.step("Reboot it")
    lab.kill("node-2.")
    it.step("Wait until its disks are back")
    it.page.reload()
    log = lab.log(f"nbd{scene.NBD}")
    before = len(log.read_bytes())
    lab.daemon(2, 0, *scene.DAEMON)
    # That writer then has all its copies without the other disk.
    wait_for("a writer uses the first disk again", lambda: b"peers have returned" in log.read_bytes()[before:])
    lab.daemon(2, 1, *scene.DAEMON)
    it.step("End the maintenance")
    it.do("End maintenance on node-2", "cluster maintenance off --host node-2")
    it.shows("All steps are done")


def work_with_a_host_down(it: Console, lab: Lab) -> None:
    it.go("volumes")
    link = it.view.get_by_role("link", name="wiki", exact=True)
    link.focus()
    lab.kill("node-3.")
    expect(it.row("wiki")).to_contain_text("degraded")
    expect(link).to_be_focused()
    it.do("Create a volume", "volume create spare 8MiB", name="spare", size="8MiB")
    it.go("hosts/reboot/node-2")
    it.step("Check that the cluster can do without it")
    expect(it.view.locator("li .critical").first).to_be_visible()
    it.go("")
    card = it.view.locator(".problem", has_text="node-3").first
    expect(card).to_contain_text(
        re.compile(
            r"^All volumes still work, and no data is lost. Host node-3.*is down.*for \d+ (s|min).*affects \d+ volumes"
        )
    )
    expect(it.view.locator(".tile.critical")).to_have_count(2)
    expect(it.view.locator(".plot circle").first).to_be_visible()
    it.look(PHONE, "light")
    expect(card).to_be_in_viewport(ratio=1)
    it.look(DESKTOP, "light")
    # The host may only be rebooting.
    expect(card).not_to_contain_text("peer remove")
    card.get_by_role("link", name="volumes").click()
    it.shows("Affected by: Host node-3")
    scene.tour(it, "host-down", PICTURES)
    for disk in (0, 1):
        lab.daemon(3, disk, *scene.DAEMON)


def see_what_has_happened(it: Console, lab: Lab) -> None:
    it.go("activity?only=problems&q=node-3")
    expect(it.row("peer-lost").first).to_contain_text("is lost")
    it.go("activity/audit?q=rename")
    expect(it.row("data")).to_contain_text("admin/")
    it.go("activity/jobs")
    expect(it.row("Add receiver")).to_contain_text("failed")
    it.go("settings")
    expect(it.row("on-call")).to_contain_text(re.compile("node-3"))


def replace_a_failed_disk(it: Console, lab: Lab) -> None:
    lab.ctl("wait", "--healthy", "--timeout", "4m")
    [old] = [str(peer["id"]) for peer in lab.peers() if peer["address"] == "node-2:40001"]
    lab.kill("node-2.disk1")
    it.go("")
    it.view.get_by_role("link", name="Show node-2").click()
    it.view.get_by_role("link", name=f"Replace disk {old}").click()
    it.step("Install the new disk")
    command = "sudo torusctl disk replace node-2:40001 DEVICE --force"
    it.view.get_by_role("button", name=f"Copy {command}").click()
    assert it.page.evaluate("navigator.clipboard.readText()") == command
    # That command needs systemd. A daemon that is started by hand is replaced with a button.
    lab.join(2, 2, "", *scene.DAEMON)
    it.step("Let it take the place")
    [new] = [str(peer["id"]) for peer in lab.peers() if peer["address"] == "node-2:40002"]
    it.do(f"Replace disk {old} with disk {new}", f"peer replace {old} {new} --force", force=True, confirm=f"disk {old}")
    it.shows("All steps are done")
    assert "node-2:40001" not in [peer["address"] for peer in lab.peers()]


def add_a_host(it: Console, lab: Lab) -> None:
    it.go("hosts/add")
    it.do("Create a ticket", "host ticket")
    command = it.secret()
    it.step("Run one command")
    it.shows(command)
    token, addresses = command.removeprefix("sudo torusctl host join ").removesuffix(" DEVICE").split("@")
    assert sorted(addresses.split(",")) == [f"node-{host}:40000" for host in (1, 2, 3)], command
    lab.join(4, 0, token, *scene.DAEMON)
    it.step("Wait until its disk stores data")
    [new] = [peer["id"] for peer in lab.peers() if peer["host"] == "node-4"]
    it.do(f"Add disk {new}", f"peer add {new}")
    it.shows("All steps are done")


def drain_a_disk_and_cancel_that(it: Console, lab: Lab) -> None:
    [peer] = [peer["id"] for peer in lab.peers() if peer["host"] == "node-4"]
    lab.ctl("cluster", "set", "rebuild-rate", "64KiB")
    it.go("hosts")
    it.fill(f"Drain disk {peer}", {})
    it.submit()
    expect(it.dialog).to_contain_text("It continues if you close this")
    it.page.keyboard.press("Escape")
    # Otherwise this tab would report the end of the drain and that of its cancellation, in either order.
    it.page.reload()
    it.shows(re.compile("to other disks|Rebuilding"))
    it.go("activity")
    it.do(f"Cancel POST /peers/{peer}/drain", f"peer add {peer}")
    assert all(peer["member"] for peer in lab.peers())
    lab.ctl("cluster", "set", "rebuild-rate", "auto")
    it.go("hosts")
    it.do("Scrub all disks", "scrub")
    expect(it.page.locator("#notice")).to_contain_text(re.compile(r"verified: [1-9][\d,]*; damaged: 0"))


def lose_the_majority_and_then_the_daemon(it: Console, lab: Lab) -> None:
    for host in (2, 3, 4):
        lab.kill(f"node-{host}.")
    it.go("")
    it.shows("The cluster is unavailable")
    it.shows("No volume can be opened")
    it.check("the overview without a majority")
    it.go("volumes")
    it.refuses("Create a volume", "Changes need a majority")
    lab.kill("node-1.")
    expect(it.page.locator("#error")).to_contain_text("does not answer")
    it.check("a page without its daemon")


JOBS = [
    log_in_by_a_link,
    look_at_every_page,
    search_filter_and_sort,
    create_a_volume_and_see_text_as_text,
    change_grow_and_rename_it,
    snapshot_clone_and_roll_back,
    find_a_second_and_go_back_to_it,
    delete_and_undelete,
    act_on_several_volumes,
    set_schedules,
    see_what_would_be_freed_and_why_it_is_slow,
    restore_volumes_that_are_gone,
    add_a_store_and_a_mirror,
    import_an_image_and_take_over_a_mirror,
    change_the_cluster_and_test_a_receiver,
    add_a_viewer_who_looks_from_another_host,
    reboot_a_host,
    work_with_a_host_down,
    see_what_has_happened,
    replace_a_failed_disk,
    add_a_host,
    drain_a_disk_and_cancel_that,
    lose_the_majority_and_then_the_daemon,
]

if __name__ == "__main__":
    with lab("2GiB" if PICTURES else "384MiB") as cluster, console() as browser:
        scene.set_up(cluster, 200 if PICTURES else 16)
        for job in JOBS:
            job(browser, cluster)
            print(f"{job.__name__.replace('_', ' ')}: ok", flush=True)
