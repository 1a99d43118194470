"""The fake disk, and journals and segments on it."""
