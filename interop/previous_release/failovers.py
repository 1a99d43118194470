"""Detects failovers that the run did not cause, after which its observations mean nothing."""

import re

from tests.support.polling import FailedError


class OverloadedError(FailedError):
    """The machine kept a node from running for so long that the cluster removed it."""


def check_members(log, expected):
    """Raise if this part of the nodes' logs shows the cluster without an expected member."""
    for members in re.findall(r"nodes of the cluster: (.*?);", log):
        if missing := sorted(set(expected) - set(members.split(", "))):
            problem = f"unplanned failover of node {', '.join(missing)}"
            if stall := re.search(r"did not respond for \S+ s: it ran for only \S+ s", log):
                raise OverloadedError(f"{problem}; a node {stall[0]}")
            raise FailedError(problem)
