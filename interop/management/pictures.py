"""Take the documentation's screenshots of the web UI.

Install the Inter font to match the existing ones, and `pngquant` to keep the files small.
"""

import shutil
import subprocess
import time
from pathlib import Path
from typing import Final

from interop.management import demo
from interop.management.browser import PHONE, Page, chromium

# How long the load runs first, so that the charts are full.
WARM_UP_S: Final = 310
# File name, viewport, colour scheme and route.
PICTURES: Final = (
    ("overview.png", (1360, 1040), "light", "overview?span=300"),
    ("queues.png", (1360, 730), "light", "queues"),
    ("messages.png", (1360, 800), "light", "queues/%2F/emails.dead?tab=messages"),
    ("search.png", (1360, 730), "light", "search?q=customer%3Dinitech+process_order"),
    ("queue-dark.png", (1360, 730), "dark", "queues/%2F/orders?span=300"),
    ("queue-phone.png", PHONE, "light", "queues/%2F/payments?tab=messages&state=delayed"),
)


def _compress(file: Path) -> None:
    if pngquant := shutil.which("pngquant"):
        subprocess.run([pngquant, "--nofs", "--speed=1", "--force", "--ext=.png", file], check=True)


def take(directory: Path) -> None:
    """Run the demo cluster and write the screenshots to a directory."""
    directory.mkdir(parents=True, exist_ok=True)
    # The browser starts first: on a busy machine, its start can stall the nodes into a failover.
    with chromium() as browser, demo.running() as (_, api):
        page = Page(browser, f"http://127.0.0.1:{api.port}/")
        time.sleep(WARM_UP_S)
        browser.get(page.url)
        page.log_in()
        page.see("Nodes")
        for name, size, scheme, route in PICTURES:
            page.emulate(size, scheme)
            page.show(route)
            if name == "messages.png":
                page.evaluate("document.querySelectorAll('.message')[1].open = true")
                page.see("Dead-letter history")
            if name == "search.png":
                page.see("Select all shown")
                page.wait("!document.querySelector('progress')")
            browser.save_screenshot(str(directory / name))
    for name, *_ in PICTURES:
        _compress(directory / name)
        print(directory / name)
