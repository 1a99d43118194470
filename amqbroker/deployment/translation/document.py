"""Formats a translation as a commented amqbroker.yaml."""

import json
import re
from collections.abc import Iterable, Iterator
from textwrap import wrap
from typing import Final

from amqbroker.config import Config
from amqbroker.deployment.translation.state import Finding, Setting, Translation, Verdict

WIDTH: Final = 100

_HEADINGS: Final = {
    Verdict.UNSAFE: "Unsafe, and accepted with --accept",
    Verdict.UNSUPPORTED: "Unsupported",
    Verdict.WARNING: "Warnings",
    Verdict.NO_EFFECT: "No effect here",
}


def in_file_order(findings: Iterable[Finding], files: list[str]) -> list[Finding]:
    """Sort findings by file and line. Those without a line come last."""

    def position(finding: Finding) -> tuple[int, int]:
        file, _, line = finding.where.rpartition(":")
        return (files.index(file), int(line)) if file in files else (len(files), 0)

    return sorted(findings, key=position)


def format_document(translation: Translation) -> str:
    """Return the settings, each below the lines that it came from, and then the findings."""
    lines = _comment(
        f"Translated by `amqbroker translate-config` from {', '.join(translation.files)}."
    )
    lines += _comment("`amqbroker sample-config` explains every setting.")
    previous: list[str] = []
    for path in _in_section_order(list(translation.settings)):
        *sections, name = words = path.split(".")
        if words[:1] != previous[:1]:
            lines.append("")
        for depth, section in enumerate(sections):
            if previous[: depth + 1] != sections[: depth + 1]:
                lines.append(f"{'  ' * depth}{section}:")
        setting = _format_setting(name, translation.settings[path])
        lines += ["  " * len(sections) + line for line in setting]
        previous = words
    findings = in_file_order(translation.findings, translation.files)
    for verdict, heading in _HEADINGS.items():
        if listed := [finding for finding in findings if finding.verdict is verdict]:
            lines += ["", f"# {heading}:"]
            for finding in listed:
                text = ": ".join(filter(None, (finding.where, finding.key, finding.reason)))
                lines.append(f"#   {_escaped(text)}")
    return "\n".join(lines) + "\n"


def _in_section_order(paths: list[str]) -> list[str]:
    """Order the sections as the sample configuration does, and keep each subsection together."""

    def position(path: str) -> tuple[int, list[str]]:
        words = path.split(".")
        return Config.__struct_fields__.index(words[0]), words[1:-1]

    return sorted(paths, key=position)


def _format_setting(name: str, setting: Setting) -> Iterator[str]:
    for entry in setting.sources:
        yield f"# {_escaped(f'{entry.where}: {entry.key}')}"
    if setting.comment or not setting.sources:
        yield from _comment(setting.comment or "RabbitMQ's default.")
    value = setting.value
    if isinstance(value, list) and any(isinstance(item, dict) for item in value):
        yield f"{name}:"
        yield from (f"  - {_format_value(item)}" for item in value)
    else:
        yield f"{name}: {_format_value(value)}"


def _format_value(value: object) -> str:
    """Format a value as JSON, which is also YAML."""
    if isinstance(value, float):
        return re.sub(r"(?<=\d)0+$", "", f"{value:.9f}")
    return _escaped(json.dumps(value, ensure_ascii=False))


def _comment(text: str) -> list[str]:
    lines = wrap(_escaped(text), WIDTH, break_long_words=False, break_on_hyphens=False)
    return [f"# {line}" for line in lines]


def _escaped(text: str) -> str:
    """Escape the characters that YAML forbids or takes for the end of a line."""
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in text)
