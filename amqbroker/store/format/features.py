"""Features of a data directory that older releases must not open.

A directory without any of these features has format version 3. A directory with one has version 4,
and the headers of its journal files, snapshot and mark carry one flag for each feature. A release
refuses a flag that it does not know, so a new feature needs a new flag but no new version.
"""

from typing import Final

ENCRYPTION: Final = 1
STREAMS: Final = 2
# Quorum queues have added lines (store/line_ids.py), which older releases would discard.
PRIORITIES: Final = 4
# Marks a directory whose files are being replaced (store/encryption/in_place.py). It is not in
# FEATURE_NAMES, so that every release refuses to recover such a directory.
CONVERTING: Final = 128

FEATURE_NAMES: Final[dict[int, str]] = {
    ENCRYPTION: "encryption",
    STREAMS: "streams",
    PRIORITIES: "priorities",
}
FEATURE_FLAGS: Final = (1, 2, 4, 8, 16, 32, 64, 128)


def feature_names(features: int) -> list[str]:
    """Return the names of the features whose flags are set."""
    return [name for flag, name in FEATURE_NAMES.items() if features & flag]


def unknown_flags(features: int) -> list[int]:
    """Return the flags that are set but unknown to this release."""
    return [flag for flag in FEATURE_FLAGS if features & flag and flag not in FEATURE_NAMES]
