"""An AMQP 0-9-1 message broker that existing clients use unchanged, as if it were RabbitMQ."""

from typing import Final

# setup.py writes it into a package that it could not compile.
REASON_FILE: Final = "interpreted.txt"
__version__: Final = "0.4.0"


def build() -> str:
    """Whether the package is "compiled" or "interpreted"."""
    from amqbroker import errors

    return "interpreted" if errors.__file__.endswith(".py") else "compiled"


def slowness() -> str:
    """Why an interpreted package was not compiled, and what to do; nothing for a compiled one."""
    if build() == "compiled":
        return ""
    from importlib import resources

    try:
        reason = resources.files(__name__).joinpath(REASON_FILE).read_text("utf-8").strip()
    except OSError:
        reason = "this is a checkout that was not compiled; run `make compile`"
    return f"30 times slower than compiled: {reason}"
