"""Encryption at rest (docs/internals/formats/encryption.md).

keyring.py encrypts blocks with the cipher and keys that server/encryption/ supplies. key_usage.py
finds the keys that a directory needs. conversion.py and in_place.py re-encrypt a stopped node's
data.
"""
