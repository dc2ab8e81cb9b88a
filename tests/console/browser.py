"""The console in Chromium, used as a person would: by the names of its links, buttons and fields."""

import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from playwright.sync_api import Locator, Page, expect, sync_playwright

DESKTOP, PHONE = (1440, 900), (390, 800)
PICTURES = Path(sys.argv[1]) if sys.argv[1:] not in ([], ["speed"]) else None
expect.set_options(timeout=90_000)


class Console:
    def __init__(self, page: Page) -> None:
        self.page, self.view, self.dialog = page, page.locator("#view"), page.get_by_role("dialog")
        self.faults: list[str] = []
        page.on("pageerror", lambda error: self.faults.append(f"{error.message} {error.stack}"))
        page.on("console", lambda it: self.faults.append(it.text) if "Content Security Policy" in it.text else None)

    def go(self, address: str) -> None:
        self.page.evaluate("it => location.hash = it", address)

    def shows(self, text: str | re.Pattern[str]) -> None:
        expect(self.view).to_contain_text(text)

    def button(self, name: str) -> Locator:
        return self.view.get_by_role("button", name=name, exact=True)

    def row(self, text: str) -> Locator:
        return self.view.get_by_role("row").filter(has_text=text)

    def fill(self, button: str, fields: dict[str, str | bool]) -> None:
        """Opens a dialog with the keyboard, and fills in its fields. An amount has a space before its unit."""
        expect(self.button(button)).to_be_enabled()
        self.button(button).press("Enter")
        expect(self.dialog).to_be_visible()
        for group in self.dialog.locator("details").all():
            if group.get_attribute("open") is None:
                group.locator("summary").click()
        for name, value in fields.items():
            field = self.dialog.locator(f"[name={name}]")
            if isinstance(value, bool):
                field.set_checked(value)
            elif field.first.get_attribute("type") == "checkbox":
                self.dialog.locator(f"[name={name}][value='{value}']").check()
            elif field.evaluate("it => it.tagName") == "SELECT":
                field.select_option(value)
            elif " " in value and field.get_attribute("type") == "number":
                field.fill(value.split()[0])
                self.dialog.locator(f"[name={name}_unit]").select_option(value.split()[1])
            else:
                field.fill(value)

    def submit(self) -> None:
        self.dialog.locator("footer button").last.press("Enter")

    def do(self, button: str, command: str, **fields: str | bool) -> None:
        """Carries out an action, whose dialog must show this command."""
        self.fill(button, fields)
        expect(self.dialog.locator("pre")).to_contain_text(f"torusctl {command}")
        self.check_dialog(button)
        self.submit()
        outcome = self.page.locator("#notice:not(:empty), dialog .critical:not(:empty)").first
        expect(outcome).to_be_visible()
        assert "Done." in outcome.inner_text(), outcome.inner_text()

    def blames(self, name: str, why: str) -> None:
        """An error is shown at its field, which has the focus."""
        expect(self.dialog.locator(f"[data-field={name}] .critical")).to_contain_text(why)
        expect(self.dialog.locator(f"[name={name}][aria-invalid=true]")).to_be_focused()
        self.check(f"the error at {name}")

    def secret(self) -> str:
        """What a dialog shows only once."""
        text = self.dialog.locator("code").inner_text()
        self.submit()
        return text

    def refuses(self, button: str, why: str) -> None:
        """A button says beforehand that it cannot work."""
        expect(self.button(button)).to_have_attribute("title", re.compile(why))
        self.button(button).press("Enter")
        expect(self.page.locator("#notice")).to_contain_text(why)
        expect(self.dialog).to_have_count(0)

    def step(self, title: str) -> None:
        expect(self.view.locator("[aria-current=step] h2")).to_contain_text(title)

    def check(self, what: str) -> None:
        """Fails on an error of a script, a serious fault of accessibility, or a page that is too wide."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(Path(os.environ["AXE"]).read_text())
        found = self.page.evaluate("axe.run({ resultTypes: ['violations'] })")["violations"]
        serious = [it for it in found if it["impact"] in ("serious", "critical")]
        self.faults += [f"{it['id']}: {it['nodes'][0]['html']} {it['nodes'][0]['failureSummary']}" for it in serious]
        assert not self.faults, (what, self.faults)
        assert self.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{what} is too wide"

    def check_dialog(self, name: str) -> None:
        """Also on a phone. With pictures, it is photographed on both."""
        for look, size in (("phone", PHONE), ("light", DESKTOP)):
            self.look(size, "light")
            assert self.dialog.evaluate("it => it.scrollWidth <= it.clientWidth"), f"{name} is too wide, {look}"
            if PICTURES:
                self.dialog.screenshot(path=PICTURES / f"dialog-{re.sub(r'\W+', '-', name.lower())}-{look}.png")
        self.check(name)

    def look(self, size: tuple[int, int], scheme: Literal["light", "dark"]) -> None:
        self.page.set_viewport_size({"width": size[0], "height": size[1]})
        self.page.emulate_media(color_scheme=scheme)

    def settle(self) -> None:
        expect(self.view.locator("h1")).to_be_visible()
        expect(self.view).not_to_contain_text("Reading")


@contextmanager
def console() -> Iterator[Console]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server"])
        permissions = ["clipboard-read", "clipboard-write"]
        context = browser.new_context(ignore_https_errors=True, locale="en-GB", permissions=permissions)
        own = Console(context.new_page())
        own.look(DESKTOP, "light")
        try:
            yield own
        except BaseException:
            print(own.page.url, own.page.inner_text("body"), *own.faults, sep="\n")
            raise
