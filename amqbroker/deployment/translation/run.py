"""The steps of a translation: read the files, translate them, report and write the result."""

import os
import re
from collections import Counter
from pathlib import Path

import click

from amqbroker.config import ConfigError, Problem, load
from amqbroker.config.environment import PREFIX
from amqbroker.console.exits import EXIT_FAILED, EXIT_USAGE, fail
from amqbroker.console.output import printable
from amqbroker.deployment.translation.backends import INTERNAL, OAUTH, translate_backends
from amqbroker.deployment.translation.clustering import translate_cluster
from amqbroker.deployment.translation.document import format_document, in_file_order
from amqbroker.deployment.translation.files import read_configuration
from amqbroker.deployment.translation.limits import (
    translate_alarms,
    translate_limits,
    translate_log,
)
from amqbroker.deployment.translation.listeners import translate_listeners
from amqbroker.deployment.translation.management import translate_management, translate_metrics
from amqbroker.deployment.translation.remainder import judge_remainder
from amqbroker.deployment.translation.state import Entry, Translation, Verdict
from amqbroker.deployment.translation.tls import translate_protocols
from amqbroker.deployment.translation.users import translate_users


def run_translation(
    path: Path,
    plugins: Path | None,
    output: str | None,
    zookeeper: tuple[str, ...],
    accept: tuple[str, ...],
) -> None:
    """Carry out `translate-config` with its arguments, and exit if the result is refused."""
    translation = read_configuration(path, plugins, os.environ)
    if translation.files:
        translate(translation, zookeeper)
    document = format_document(translation)
    if not any(finding.verdict is Verdict.INVALID for finding in translation.findings):
        _check_loads(translation, document)
    _report(translation, accept)
    if output is None or output == "-":
        click.echo(document.encode(), nl=False)
    else:
        _create(output, document)


def translate(translation: Translation, zookeeper: tuple[str, ...]) -> None:
    """Derive the settings and findings from the entries."""
    if translation.plugins is None:
        translation.warn(
            "enabled_plugins was not found, so a plugin counts as enabled only if the "
            "configuration mentions it: see --plugins"
        )
    backends = translate_backends(translation)
    translate_users(translation, INTERNAL in backends)
    tls_prefixes = ["ssl_options"] if translate_listeners(translation) else []
    tls_prefixes += translate_management(translation, OAUTH in backends)
    translate_protocols(translation, tls_prefixes)
    translate_metrics(translation)
    translate_limits(translation)
    translate_alarms(translation)
    translate_log(translation)
    translate_cluster(translation, zookeeper)
    judge_remainder(translation)


def _check_loads(translation: Translation, document: str) -> None:
    try:
        load(document, environ={"HOME": "~"})
    except ConfigError as error:
        report_problems(translation, error.problems)


def report_problems(translation: Translation, problems: list[Problem]) -> None:
    """Report the loader's objections to the result at the lines that caused them."""
    for problem in problems:
        path = re.split(r"[:\[]", problem.text)[0]
        sources = [
            entry
            for name, setting in translation.settings.items()
            if f"{path}.".startswith(f"{name}.")
            for entry in setting.sources
        ]
        source = sources[0] if sources else Entry("", "", "")
        if problem.where.startswith(PREFIX):
            source = Entry("", "", problem.where)
        translation.report(Verdict.INVALID, f"the result is refused: {problem.text}", source)


def _report(translation: Translation, accepted: tuple[str, ...]) -> None:
    """Print the findings on standard error, and exit if one of them forbids the result."""
    findings = in_file_order(translation.findings, translation.files)
    unsafe = dict.fromkeys(each.key for each in findings if each.verdict is Verdict.UNSAFE)
    for finding in findings:
        if finding.verdict is not Verdict.NO_EFFECT:
            is_accepted = finding.verdict is Verdict.UNSAFE and finding.key in accepted
            _say(f"{finding} (accepted)" if is_accepted else str(finding))
    for key in accepted:
        if key not in unsafe:
            _say(f"warning: --accept {key} is not needed")
    counts = Counter(finding.verdict for finding in findings)
    if counts[Verdict.INVALID]:
        fail(EXIT_USAGE, "nothing was written: correct the invalid lines")
    if refused := [key for key in unsafe if key not in accepted]:
        options = printable(" ".join(f"--accept {key}" for key in refused))
        fail(EXIT_FAILED, f"nothing was written. To take these risks, add: {options}")
    _say(
        f"translated {printable(', '.join(translation.files))}: {counts[Verdict.UNSUPPORTED]} "
        f"unsupported, {counts[Verdict.NO_EFFECT]} without effect (listed in the result)"
    )


def _say(text: str) -> None:
    click.echo(f"amqbroker: {printable(text)}", err=True)


def _create(file: str, document: str) -> None:
    """Write a new private file. A partial file is removed, as it could lack a restriction."""
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            with open(descriptor, "wb") as opened:
                opened.write(document.encode())
        except OSError:
            os.unlink(file)
            raise
    except OSError as error:
        fail(EXIT_FAILED, f"{file}: cannot be created: {error.strerror}")
