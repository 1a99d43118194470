"""The application code that the page's tasks call. Each call is logged to the file `calls`.

Words in the argument select the behaviour: `held` waits until a file of that name exists, `broken`
always fails, `flaky` fails on the first call, and `fatal` kills its process on the first call.
"""

import os
import signal
import time
from pathlib import Path


def run(name: str) -> None:
    calls = Path("calls")
    is_first = name not in calls.read_text().split()
    with calls.open("a") as file:
        file.write(f"{name}\n")
    while "held" in name and not Path(name).exists():
        time.sleep(0.02)
    if "broken" in name or ("flaky" in name and is_first):
        raise ConnectionError(name)
    if "fatal" in name and is_first:
        os.kill(os.getpid(), signal.SIGKILL)


charge = update = send_invoice = run
