"""The table of queue arguments and policy keys, from which the web UI builds its forms."""

from amqbroker.api.api import Api
from amqbroker.api.http import Item, Request, Response
from amqbroker.queue_options import EXCHANGES, OPTIONS, SECTIONS, Option


async def queue_options(_api: Api, _request: Request) -> Response:
    """List all queue arguments and policy keys, sorted by their section in the web UI's forms."""
    options = sorted(OPTIONS.values(), key=lambda option: SECTIONS.index(option.section))
    return Response([_format_option(option) for option in options])


def _format_option(option: Option) -> Item:
    values = option.values
    for_queues = option.section != EXCHANGES
    policy_types = list(option.policy_types) if option.policy_noun and for_queues else []
    return {
        "name": option.name,
        "argument": option.argument if option.argument_types else None,
        "policy_key": option.name if option.policy_noun else None,
        "label": option.label,
        "help": option.help_text.replace("`", ""),
        "section": option.section,
        "type": values.kind,
        "choices": list(values.choices),
        "accepts_list": values.accepts_list,
        "minimum": values.minimum,
        "maximum": values.maximum,
        "unit": values.unit,
        "queue_types": list(option.argument_types) or policy_types,
        "policy_queue_types": policy_types,
        "applies_to": "queues" if for_queues else "exchanges",
        "operator": option.operator_merge_rule is not None,
        "changeable": option.changeable and len(option.argument_types) > 0,
        "effect": option.effect,
        "origin": option.origin,
    }
