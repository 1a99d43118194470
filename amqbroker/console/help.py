"""A click group whose help lists its commands in sections, without truncating their summaries."""

import sys
from collections.abc import Collection, Mapping
from typing import Any, Final, override

import click

# The help uses the terminal's width up to this limit, instead of click's 80 columns.
WIDTH_MAX: Final = 100
# The width of the help's name column. A longer command name is printed on its own line.
NAME_WIDTH_MAX: Final = 28


class SectionedGroup(click.Group):
    """A click group whose help lists the commands under section headings.

    Each command is shown with the whole first sentence of its help. `sections` maps headings to
    command names. Commands that are in no section are listed last.
    """

    def __init__(
        self, *args: Any, sections: Mapping[str, Collection[str]] | None = None, **options: Any
    ) -> None:
        super().__init__(*args, **options)
        self.sections = sections or {}
        self.context_settings.setdefault("max_content_width", WIDTH_MAX)

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        placed = {name for names in self.sections.values() for name in names}
        remaining = [name for name in self.list_commands(ctx) if name not in placed]
        for heading, names in (*self.sections.items(), ("Commands", remaining)):
            rows = [
                (name, command.get_short_help_str(sys.maxsize))
                for name in names
                if (command := self.get_command(ctx, name)) and not command.hidden
            ]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows, col_max=NAME_WIDTH_MAX)
