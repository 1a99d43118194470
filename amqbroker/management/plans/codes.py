"""The names that plans share with their clients. The CLI imports this module."""

from typing import Final

# The commands that may delete the queue of a shovel.
LINK_COMMANDS: Final = ("clear_parameter", "delete_shovel", "set_parameter")
# The commands that may destroy messages or cut routes.
DESTRUCTIVE: Final = (
    *("change_queue", "clear_operator_policy", "clear_policy", "delete_exchange", "delete_queue"),
    *("delete_user", "delete_vhost", "import_definitions", "purge_queue", "set_operator_policy"),
    *("set_policy", "unbind", *LINK_COMMANDS),
)
# The codes of the warnings about routes. Only a dead end is certain to lose its messages.
DEAD_END: Final = "dead_end"
CUT_ROUTE: Final = "cut_route"
AUTO_DELETE: Final = "auto_delete"
# Explains the field `later` of a loss.
LATER: Final = "when a timer ends or a consumer stops"
