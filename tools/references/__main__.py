"""Writes all reference pages."""

from tools.references.pages import DOCS, PAGES, generate

for name in PAGES:
    (DOCS / name).write_text(generate(name), "utf-8")
