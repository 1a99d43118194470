"""The parameters with which a node writes new journal files and snapshots."""

from __future__ import annotations

from typing import final

from amqbroker.store.records import file_header


@final
class FileFormat:
    """The seed and the feature flags of new files.

    An instance never changes. The journal starts a new file whenever it gets a new instance.
    """

    def __init__(self, seed: bytes, features: int) -> None:
        self.seed = seed
        self.features = features

    def with_feature(self, feature: int) -> FileFormat:
        return FileFormat(self.seed, self.features | feature)

    def header(self, magic: bytes, number: int) -> bytes:
        """Encode the header of a journal file or snapshot."""
        return file_header(magic, number, self.seed, self.features)
