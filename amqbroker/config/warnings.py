"""Warnings of settings that their author may not have meant. The broker starts all the same."""

from __future__ import annotations

from typing import Final

from amqbroker.config.model import Config
from amqbroker.config.text import has_fences
from amqbroker.config.tree import Problem

# The start of the placeholder in config/cluster.yaml.
EXAMPLE_SECRET_PREFIX: Final = "change me"


def remarks(config: Config, text: str, source: str) -> list[Problem]:
    """Each with its place; `text` is that of the file, if there is one."""
    found: list[Problem] = []
    if source and not text.strip():
        found.append(Problem(source, "the file is empty: all settings have their defaults"))
    if has_fences(text):
        found.append(Problem(source, "lines with ``` belong to a page, not to YAML: left out"))
    for user in config.users:
        if user.password == "":
            text = f"the user {user.name!r} has an empty password, and so cannot log in with one"
            found.append(Problem(source, text))
    if config.cluster.secret.startswith(EXAMPLE_SECRET_PREFIX):
        text = (
            "cluster.secret is the published example, so anyone could join the cluster: "
            "generate a secret with `openssl rand -hex 32`"
        )
        found.append(Problem(source or "AMQBROKER_CLUSTER_SECRET", text))
    return found
