"""Finds messages in a queue without changing it. See docs/internals/SEARCH.md.

walk.py visits the messages, sources.py lists them by where they are kept, collectors.py keeps or
counts the matches, and results.py describes a match for the operator.
"""
