"""Measures how long each page of the console takes, with 1,000 volumes and 30 disks."""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from browser import Console, console
from lab import lab

RUNS = 5
# The address of each page, and what it shows last.
PAGES = {
    "": ".plot",
    "volumes": "tbody tr",
    "volume/vm-500": "#timeline-table",
    "hosts": "#paths-table",
    "backups": "#backups-table",
    "activity": "#events-table tr:nth-child(50)",
    "activity/audit": "#audit-table",
    "settings": "#users-table",
}
# The browser takes the time, because the driver looks only now and then.
WHEN_SHOWN = """selector => new Promise(resolve => {
    const look = () => document.querySelector(selector) ? requestAnimationFrame(() => resolve(performance.now())) : setTimeout(look, 5);
    look();
})"""


def load_ms(it: Console, address: str, selector: str) -> float:
    """From a reload, with nothing cached."""
    it.go(address)
    time.sleep(1)
    it.page.reload(wait_until="commit")
    return float(it.page.evaluate(WHEN_SHOWN, selector))


with lab("128MiB") as cluster, console() as browser:
    cluster.form(10, 3)
    Path("/srv/nas").mkdir()
    cluster.ctl("backup", "store", "add", "file:///srv/nas")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: cluster.ctl("volume", "create", f"vm-{n:03}", "1MiB"), range(1000)))
    cluster.ctl("backup", "create", "vm-*0")
    browser.page.goto(cluster.ctl("-C", "node-1:40000", "console")["url"])
    browser.page.wait_for_selector("body.logged-in")
    for address, selector in PAGES.items():
        times = [load_ms(browser, address, selector) for _ in range(RUNS)]
        print(f"#{address:15} median {statistics.median(times):4.0f} ms, longest {max(times):4.0f} ms", flush=True)
        browser.check(address)
