"""Drive the web UI in a real browser. `chromium` and `chromedriver` must be on the PATH."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, final

from selenium.common.exceptions import StaleElementReferenceException, WebDriverException
from selenium.webdriver import Chrome, ChromeOptions
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.select import Select
from selenium.webdriver.support.ui import WebDriverWait

WAIT_S: Final = 60
DESKTOP: Final = (1280, 900)
PHONE: Final = (390, 800)


class NoBrowserError(Exception):
    """Chromium or its driver is not installed."""


@contextmanager
def chromium() -> Iterator[Chrome]:
    """Start a headless browser."""
    browser, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if browser is None or driver is None:
        raise NoBrowserError("apt-get install chromium chromium-driver")
    options = ChromeOptions()
    options.binary_location = browser
    flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]
    flags += ["--disable-background-networking", "--disable-component-update", "--hide-scrollbars"]
    if os.geteuid() == 0:
        flags.append("--no-sandbox")  # Chromium does not start as root otherwise.
    for flag in flags:
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    found = Chrome(options=options, service=Service(driver))
    try:
        found.set_window_size(*DESKTOP)
        yield found
    finally:
        found.quit()


@final
class Page:
    """The web UI, operated through its visible labels."""

    def __init__(self, browser: Chrome, url: str) -> None:
        self.browser = browser
        self.url = url

    def log_in(self, user: str = "guest", password: str = "guest") -> None:
        """Fill in and submit the login form."""
        self.fill(Username=user, Password=password)
        self.press("Log in")

    def open(self, label: str) -> None:
        """Follow a link in the sidebar."""
        self._click(f"//nav[@id='nav']//a[normalize-space()='{label}']")
        self.see(label, "h1")

    def show(self, route: str) -> None:
        """Go to a route, such as `queues?name=a`, and wait until it is rendered."""
        script = """const [hash, done] = arguments;
            if (location.hash === hash) return done();
            addEventListener("hashchange", () => done(), { once: true });
            location.hash = hash;"""
        self.browser.execute_async_script(script, f"#/{route}")
        self._settle()

    def tab(self, label: str) -> None:
        """Switch to a tab of the current view."""
        path = f"//main//nav/a[starts-with(normalize-space(), '{label}')]"
        self._click(path)
        self._find(f"{path}[@aria-current]")

    def refresh(self) -> None:
        """Reload the view's data without waiting for the next poll."""
        self.evaluate("dispatchEvent(new Event('refresh'))")
        self._settle()

    def _settle(self) -> None:
        self.wait("document.getElementById('main').ariaBusy === 'false'")

    def see(self, text: str, selector: str = "body") -> None:
        """Wait until a visible element that matches the CSS selector contains the text."""
        script = """return [...document.querySelectorAll(arguments[0])]
            .some((each) => each.checkVisibility() && each.innerText.includes(arguments[1]))"""
        try:
            WebDriverWait(self.browser, WAIT_S, 0.05).until(
                lambda browser: browser.execute_script(script, selector, text)
            )
        except WebDriverException:
            shown = self.browser.find_element(By.TAG_NAME, "body").text
            # One line, so that the end of a log includes the traceback.
            raise AssertionError(f"{text!r} not found in {selector}: {shown[:1500]!r}") from None

    def field(self, label: str) -> WebElement:
        """Return the input with this label, or with this option key in its label."""
        labels = f"//label[normalize-space()='{label}' or code='{label}']"
        return self._find(f"//*[@aria-label='{label}' or @id={labels}/@for]")

    def fill(self, **values: str) -> None:
        """Type into fields by label. An underscore stands for a space."""
        for label, value in values.items():
            field = self.field(label.replace("_", " "))
            field.clear()
            field.send_keys(value)

    def add_option(self, key: str, value: str) -> None:
        """Add a row to the options editor, and type its value."""
        Select(self.field("Add option")).select_by_value(key)
        self.field(key).send_keys(value)

    def press(self, label: str) -> None:
        """Click a button or a summary. While a dialog is open, only its buttons count."""
        scope = "//dialog" if self.evaluate("document.querySelector('dialog').open") else ""
        name = f"normalize-space()='{label}' or @aria-label='{label}'"
        # A form ignores clicks while it waits for a plan.
        idle = "not(ancestor::form[@aria-busy='true'])"
        self._click(f"{scope}//*[(self::button or self::summary) and ({name}) and {idle}]")

    def confirm(self, question: str, label: str) -> None:
        """Check the question in a confirmation dialog, and press the button that confirms it."""
        self.see(question, "dialog")
        self.press(label)

    def save(self, effect: str, label: str = "Save") -> None:
        """Submit a form, check the plan that it then shows, and confirm it."""
        self.press(label)
        self.see(effect, ".plan")
        self.press("Confirm")

    def text(self, selector: str) -> str:
        """Return the text of the first element that matches a CSS selector."""
        script = "return document.querySelector(arguments[0]).innerText"
        return str(self.browser.execute_script(script, selector))

    @contextmanager
    def intercepting(self, replacement: str) -> Iterator[None]:
        """Replace `fetch` by a JavaScript function of `(url, options, realFetch)`."""
        self.browser.execute_script(
            f"const real = (window.realFetch = fetch), replacement = {replacement};"
            "window.fetch = (url, options) => replacement(url, options, real);"
        )
        try:
            yield
        finally:
            self.browser.execute_script("window.fetch = realFetch")

    def _click(self, path: str) -> None:
        element = self._find(path)
        self.browser.execute_script("arguments[0].scrollIntoView({block: 'center'})", element)
        element.click()

    def _find(self, path: str) -> WebElement:
        """Wait for the first visible element that matches an XPath."""
        wait = WebDriverWait(self.browser, WAIT_S, 0.05, [StaleElementReferenceException])
        return wait.until(
            lambda browser: next(
                (one for one in browser.find_elements(By.XPATH, path) if one.is_displayed()), None
            ),
            f"nothing matches {path}",
        )

    def evaluate(self, script: str) -> Any:
        """Return the value of a JavaScript expression."""
        return self.browser.execute_script(f"return {script}")

    def wait(self, script: str) -> None:
        """Wait until a JavaScript expression is true."""
        try:
            WebDriverWait(self.browser, WAIT_S, 0.05).until(lambda _: self.evaluate(script))
        except WebDriverException:
            raise AssertionError(f"not true: {script}") from None

    def emulate(self, size: tuple[int, int], scheme: str = "light") -> None:
        """Set the viewport size and the preferred colour scheme."""
        metrics = {"width": size[0], "height": size[1], "deviceScaleFactor": 1}
        command = self.browser.execute_cdp_cmd
        command("Emulation.setDeviceMetricsOverride", {**metrics, "mobile": size == PHONE})
        feature = {"name": "prefers-color-scheme", "value": scheme}
        command("Emulation.setEmulatedMedia", {"features": [feature]})
