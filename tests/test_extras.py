"""The error for an optional extra that is not installed."""

import sys
import tomllib
from pathlib import Path

import pytest

from amqbroker.extras import MODULES_BY_EXTRA, MissingExtraError, require_extra


@pytest.mark.parametrize("extra", MODULES_BY_EXTRA)
def test_a_missing_extra_names_the_install_command(
    extra: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
    assert extra in project["optional-dependencies"]
    require_extra(extra, "this")
    monkeypatch.setitem(sys.modules, MODULES_BY_EXTRA[extra][-1], None)
    with pytest.raises(MissingExtraError, match=rf"^this needs .* install again .*\[{extra}\]"):
        require_extra(extra, "this")
