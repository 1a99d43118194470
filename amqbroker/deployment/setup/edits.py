"""Combines generated files with the operator's edits, including their comments."""

import re
from difflib import SequenceMatcher
from typing import Final

_TOP_LEVEL_KEY: Final = re.compile(r"^(\w+):", re.MULTILINE)


def merge(old: str, new: str, edited: str, *, yields: bool = False) -> str | None:
    """Apply the generator's changes from `old` to `new` to an edited copy of `old`.

    If both changed the same line, return None, or with `yields` keep the edit. Changes that the
    copy already has are skipped, so a merge can be repeated.
    """
    if edited in (old, new):
        return new
    if old == new:
        return edited
    before, after = old.splitlines(keepends=True), new.splitlines(keepends=True)
    # With a leading line break, a search for "\n" and some lines matches only whole lines.
    result = "\n" + edited.removesuffix("\n") + "\n"
    for kind, start, end, new_start, new_end in SequenceMatcher(None, before, after).get_opcodes():
        added = "".join(after[new_start:new_end])
        if kind == "equal" or (added and f"\n{added}" in result):
            continue
        if start == len(before):
            result += added
            continue
        if kind == "insert":
            added, end = added + before[start], end + 1
        removed = "\n" + "".join(before[start:end])
        if result.count(removed) == 1:
            result = result.replace(removed, f"\n{added}")
        elif not yields:
            return None
    return result[1:]


def top_level_keys(config: str) -> list[str]:
    return _TOP_LEVEL_KEY.findall(config)


def add_missing_sections(hand_written: str, generated: str) -> str:
    """Extend a single broker's configuration by the generated paragraphs whose keys it lacks."""
    # Its clients may rely on the default listeners.
    present = {*top_level_keys(hand_written), "listeners"}
    missing = [
        paragraph.replace("  listeners: []\n", "").rstrip()
        for paragraph in generated.split("\n\n")
        if set(top_level_keys(paragraph)) - present
    ]
    return "\n\n".join([hand_written.rstrip(), *missing]) + "\n"
