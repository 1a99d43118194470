"""Judges the observations of the current build beside those of the previous release."""

import re
from enum import Enum
from fnmatch import fnmatchcase
from typing import NamedTuple


class Observation(NamedTuple):
    """An outcome that a user notices. `is_correct` is None if only a comparison can judge it.

    With a `tolerance`, the value is an amount of which less is better.
    """

    value: object
    is_correct: bool | None = None
    tolerance: int | None = None


class ExpectedFailure(NamedTuple):
    """A known defect. `pattern` is a glob for `layout/application/observation`."""

    pattern: str
    reason: str
    is_deterministic: bool = True


class Intended(NamedTuple):
    """A deliberate change to `value`, which the upgrade notes announce with `phrase`."""

    pattern: str
    value: object
    reason: str
    phrase: str


class Verdict(Enum):
    SAME = "same"
    BETTER = "better"
    INTENDED = "intended"
    EXPECTED_FAILURE = "expected failure"
    NOT_REPRODUCED = "not reproduced"
    NOT_COMPARED = "not compared"
    WORSE = "WORSE"
    CHANGED = "CHANGED"
    WRONG = "WRONG IN BOTH"
    UNANNOUNCED = "NOT IN THE UPGRADE NOTES"
    UNEXPECTED_PASS = "UNEXPECTED PASS"

    @property
    def fails(self):
        return self.value.isupper()


def upgrade_notes(changelog, previous):
    """Return the upgrade notes of the releases after `previous`, as one line."""
    newer = re.split(rf"^## {re.escape(previous)}\b", changelog, flags=re.MULTILINE)[0]
    notes = re.findall(r"^### Upgrade notes$(.*?)(?=^##|\Z)", newer, re.MULTILINE | re.DOTALL)
    return " ".join(" ".join(notes).split())


def judge(key, previous, current, expected_failures=(), intended=(), notes=""):
    """Return the verdict on one observation, and its reason. A missing observation is None."""
    if current is None:
        return Verdict.WORSE, "the application did not get this far"
    verdict = _compare(previous, current)
    for failure in expected_failures:
        if fnmatchcase(key, failure.pattern):
            if verdict.fails:
                return Verdict.EXPECTED_FAILURE, failure.reason
            if failure.is_deterministic:
                return Verdict.UNEXPECTED_PASS, "remove it from EXPECTED_FAILURES"
            return Verdict.NOT_REPRODUCED, failure.reason
    if verdict in (Verdict.WORSE, Verdict.CHANGED):
        for change in intended:
            if fnmatchcase(key, change.pattern) and current.value == change.value:
                if change.phrase and change.phrase in notes:
                    return Verdict.INTENDED, change.reason
                return Verdict.UNANNOUNCED, change.phrase
    return verdict, ""


def _compare(previous, current):
    if current.is_correct is None:
        if previous is None:
            return Verdict.NOT_COMPARED
        if current.tolerance is not None:
            if abs(current.value - previous.value) <= current.tolerance:
                return Verdict.SAME
            return Verdict.BETTER if current.value < previous.value else Verdict.WORSE
        return Verdict.SAME if previous.value == current.value else Verdict.CHANGED
    was_correct = previous is not None and previous.is_correct
    if current.is_correct:
        return Verdict.SAME if was_correct else Verdict.BETTER
    return Verdict.WORSE if was_correct else Verdict.WRONG
