"""The settings of the replacement image: RabbitMQ's, translated at every start and reload."""

from typing import Final

from amqbroker.config import Config, ConfigError, Problem
from amqbroker.console.configuration import parse_config
from amqbroker.console.output import printable
from amqbroker.deployment.image.container import ACCEPT, Container, say
from amqbroker.deployment.image.other_images import (
    adopt_variables,
    check_implicit_definitions,
    check_remaining_variables,
    confine_unwanted_guest,
)
from amqbroker.deployment.image.sources import read_sources
from amqbroker.deployment.translation.document import format_document, in_file_order
from amqbroker.deployment.translation.run import report_problems, translate
from amqbroker.deployment.translation.state import Finding, Translation, Verdict, key_pattern
from amqbroker.server.sockets.ipv6 import has_ipv6

# The unsupported keys and plugins that concern neither access, TLS, limits, data nor definitions.
# The keys of an unused back end or protocol have no effect, and a list of ciphers is still obeyed.
_DISPENSABLE: Final = key_pattern(
    "log.** management.(path_prefix|http_log_dir) management.(cors|http).** prometheus.path"
    " deprecated_features.** quorum_queue.property_equivalence.* **.ciphers.* auth_ldap.**"
    " (rabbitmq_)?(mqtt|stomp|web_mqtt|web_stomp|stream|amqp1_0).** (session|link)_max_per_\\w+"
    " (sole_connection|amqp10_client).** http_dispatch.access_log_dir"
    " rabbitmq_(?!message_deduplication)\\w+"
)


def read_settings(container: Container, options: dict[str, object]) -> Config:
    """Translate RabbitMQ's configuration, and print the warnings. Raises ConfigError."""
    translation = read_sources(container)
    adopt_variables(container, translation)
    translate(translation, ())
    check_implicit_definitions(container, translation)
    check_remaining_variables(container, translation)
    confine_unwanted_guest(container, translation)
    _omit_missing_ipv6(translation)
    translation.set("definitions.from_rabbitmq", True)
    if "AMQBROKER_LIMITS_CONSUMER_TIMEOUT_MS" in container.environ:
        # A stated timeout replaces RabbitMQ's default, even if it is 0.
        translation.settings.pop("limits.quorum_consumer_timeout_ms", None)
    config = None
    if not any(finding.verdict is Verdict.INVALID for finding in translation.findings):
        try:
            config = parse_config(format_document(translation), None, options)
            _check_definitions(translation, config)
        except ConfigError as error:
            report_problems(translation, error.problems)
    refusals = _refusals(translation, container.accepted_keys())
    if refusals or config is None:
        raise ConfigError([Problem("", printable(line)) for line in refusals])
    return config


def needs_consent(finding: Finding) -> bool:
    if finding.verdict is Verdict.UNSUPPORTED:
        return not _DISPENSABLE.fullmatch(finding.key)
    return finding.verdict is Verdict.UNSAFE


def _refusals(translation: Translation, accepted: list[str]) -> list[str]:
    """Return the findings that forbid the start, and the way out. Print the others."""
    refused = []
    for finding in in_file_order(translation.findings, translation.files):
        if needs_consent(finding) and finding.key in accepted:
            say(f"{finding} (accepted)")
        elif needs_consent(finding) or finding.verdict is Verdict.INVALID:
            refused.append(finding)
        elif finding.verdict is not Verdict.NO_EFFECT:
            say(str(finding))
    advice = "correct or remove these settings"
    if all(map(needs_consent, refused)):
        keys = ",".join(dict.fromkeys([*accepted, *(each.key for each in refused)]))
        advice += f", or accept the difference with {ACCEPT}={keys}"
    return [*map(str, refused), advice] if refused else []


def _omit_missing_ipv6(translation: Translation) -> None:
    """Listen only on IPv4 if the kernel lacks IPv6, as RabbitMQ does."""
    if not has_ipv6():
        for path, setting in translation.settings.items():
            if path.endswith("listeners") and isinstance(setting.value, list):
                setting.value[:] = [each for each in setting.value if "[::]" not in str(each)]


def _check_definitions(translation: Translation, config: Config) -> None:
    if setting := translation.settings.get("definitions.file"):
        from amqbroker.server.definitions_file import DefinitionsError, find_omissions

        try:
            for line in find_omissions(config):
                translation.report(Verdict.UNSAFE, line, setting.sources[0])
        except DefinitionsError as error:
            translation.report(Verdict.INVALID, str(error), setting.sources[0])
