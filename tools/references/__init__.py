"""Generates the reference pages from the broker's own tables. `make references` runs it.

Each page has a module with a function `render`, and pages.py lists them.
"""
