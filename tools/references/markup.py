"""Markdown that looks the same in the repository and on the documentation site."""

import re

CODE = re.compile(
    r"""(
        `[^`]+`
        | (?:AMQBROKER|RABBITMQ)_[\w<>*]* (?:='[^']*' | =\S*\w)?  # an environment variable
        | \{[^{}]*\} | \[".*?"\]                                 # a mapping or a list
        | (?<![\w-]) --\w[\w-]*                                  # an option
        | (?<![^\s(]) [a-z.]+_[\w.]*\w (?![\w/=])                # an identifier
    )""",
    re.VERBOSE,
)


def prose(text):
    """Convert a paragraph of a help text or a comment to one line of Markdown."""
    parts = CODE.split(" ".join(text.split()))
    parts[::2] = [re.sub(r"[*\\\[]", r"\\\g<0>", each).replace("<", "&lt;") for each in parts[::2]]
    parts[1::2] = [f"`{each.strip('`')}`" for each in parts[1::2]]
    return "".join(parts)


def codes(names):
    return ", ".join(f"`{name}`" for name in names)


def fenced(text, language="text"):
    return f"```{language}\n{text}\n```"


def link(heading):
    """Return a link to a heading of the same page."""
    return f"[{heading}](#{heading.lower().replace(' ', '-')})"


def table(header, rows):
    """Return a table without its empty columns, or "" if it has no rows."""
    rows = list(rows)
    used = [index for index in range(len(header)) if any(row[index] for row in rows)]
    lines = [header, ["---"] * len(header), *rows] if rows else []
    return "\n".join(
        "| " + " | ".join(line[index].replace("|", r"\|") for index in used) + " |"
        for line in lines
    )
