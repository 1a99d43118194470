"""Cache the bytecode of the package and the tests, without importing them.

`make` runs this while pip installs the dependencies. Otherwise every pytest worker would compile
all tests on the first run. Only private functions of pytest rewrite assertions without an import,
so this script needs the version in constraints.txt. If it fails, the first run is merely slower.
"""

import compileall
import gc
from pathlib import Path

from _pytest.assertion import rewrite

ROOT = Path(__file__).resolve().parent.parent


def cache_test_module(source: Path) -> None:
    """Write the module's bytecode with rewritten assertions, unless it is up to date."""
    cached = rewrite.get_cache_dir(source) / (source.stem + rewrite.PYC_TAIL)
    if rewrite._read_pyc(source, cached) is None:
        cached.parent.mkdir(parents=True, exist_ok=True)
        source_hash, code = rewrite._rewrite_test(source, None)
        with cached.open("wb") as file:
            rewrite._write_pyc_fp(file, source_hash, code)


def main() -> None:
    # Syntax trees have many objects and no cycles.
    gc.set_threshold(500_000)
    compileall.compile_dir(ROOT / "amqbroker", quiet=2)
    for source in ROOT.glob("tests/**/*.py"):
        if source.name.startswith("test_") or source.is_relative_to(ROOT / "tests/support"):
            cache_test_module(source)
        else:
            compileall.compile_file(source, quiet=2)


if __name__ == "__main__":
    main()
