"""The bytes on disk, as specified in docs/internals/formats/.

A file is a header followed by checksummed blocks (blocks.py). Journal blocks contain records
(records.py), and segment blocks contain messages (segment_file.py). mark.py and features.py
describe the data directory as a whole.
"""
