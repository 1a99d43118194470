"""`--dry-run`, the question before a `ctl` command destroys messages, and their count afterwards.

The command's request is intercepted on its way to the broker, so no command can ignore the option.
"""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import click

from amqbroker.console.client import Response, intercept_request, request_document
from amqbroker.console.output import print_warnings
from amqbroker.management.plans.codes import DESTRUCTIVE

# The other commands that have a plan.
HARMLESS: Final = (
    *("add_user", "add_vhost", "change_password", "clear_global_parameter", "clear_password"),
    *("clear_permissions", "clear_topic_permissions", "clear_user_limits", "clear_vhost_limits"),
    *("pause_link", "pause_queue", "resume_link", "resume_queue", "set_global_parameter"),
    *("set_permissions", "set_topic_permissions", "set_user_limits", "set_user_tags"),
    *("set_vhost_limits", "set_vhost_tags", "update_vhost_metadata"),
    *("disable_vhost_deletion_protection", "enable_vhost_deletion_protection"),
)

_DRY_RUN_KEY: Final = "amqbroker.dry_run"
_YES_KEY: Final = "amqbroker.yes"


def _flag(key: str, *names: str, **settings: Any) -> Callable[[Any], Any]:
    def store(context: click.Context, _option: click.Parameter, value: bool) -> None:
        context.meta[key] = value

    return click.option(*names, is_flag=True, expose_value=False, callback=store, **settings)


YES_OPTION: Final = _flag(_YES_KEY, "-y", "--yes", help="Do not ask before destroying messages.")


def with_plan_options(name: str, run: Callable[..., None]) -> Callable[..., None]:
    """Add --dry-run and --yes to a command, if it has a plan."""
    if name in DESTRUCTIVE:
        run = YES_OPTION(run)
    if name in DESTRUCTIVE + HARMLESS:
        run = _flag(_DRY_RUN_KEY, "--dry-run", help="Show what would change, and change nothing.")(
            run
        )
    return run


def guard_change(name: str) -> None:
    """Intercept the request by which the current command makes its change, if it has a plan."""

    def guard(command: str, arguments: Response, send: Callable[[], Response]) -> Response:
        # The imports are lazy, so that a command loads only what it prints.
        make_plan = partial(request_document, "plan", steps=[[command, arguments]])
        if click.get_current_context().meta[_DRY_RUN_KEY]:
            from amqbroker.cli.ctl.plan_output import print_plan

            print_plan(make_plan(), is_dry_run=True)
            raise click.exceptions.Exit(0)
        if name in DESTRUCTIVE and should_ask():
            from amqbroker.cli.ctl.plan_output import confirm_losses

            confirm_losses(make_plan)
        result = send()
        print_warnings(result.get("dead_ends"))
        if result:
            from amqbroker.console.plans import describe_loss

            print_warnings([text] if (text := describe_loss(result)) else [])
        return result

    if name in DESTRUCTIVE + HARMLESS:
        intercept_request(guard)


def _is_terminal() -> bool:
    return all(each is not None and each.isatty() for each in (sys.stdin, sys.stdout))


def should_ask() -> bool:
    return _is_terminal() and not click.get_current_context().meta[_YES_KEY]
