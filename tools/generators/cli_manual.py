"""Generates docs/reference/cli.md below its hand-written part: `python -m tools.generators.cli_manual`.

Each command gets a section with the texts of its `--help`.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from cqueue.cli import main
from cqueue.cli.client import nodes_option
from cqueue.cli.command import COMMON, Command, Exit

MANUAL: Final = Path(__file__).parents[2] / "docs" / "reference/cli.md"
MARK: Final = "<!-- What follows is made from the commands: make manual -->\n"


def commands_of(command: click.Command, words: str) -> Iterator[tuple[str, click.Command]]:
    """Yield a command and its subcommands, each with its full name, such as `cqueue cluster status`."""
    yield words, command
    if isinstance(command, click.Group):
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            below = command.get_command(ctx, name)
            assert below is not None
            yield from commands_of(below, f"{words} {name}")


def given_commands() -> dict[str, click.Command]:
    """All commands by their full names."""
    return dict(commands_of(main, "cqueue"))


@click.command()
@nodes_option
def _nodes() -> None:
    """A placeholder for commands that call nodes."""


def made() -> str:
    """The whole page: the existing hand-written part, and the generated one."""
    by_hand = MANUAL.read_text(encoding="utf-8").partition(MARK)[0]
    return by_hand + MARK + "\n" + "\n".join(_parts())


def _parts() -> Iterator[str]:
    commands = {
        words: command
        for words, command in given_commands().items()
        if not isinstance(command, click.Group) or command.invoke_without_command
    }
    yield "## Exit codes\n"
    yield "| code | meaning |\n|---|---|"
    for code in Exit:
        yield f"| {code} | {code.meaning}{_only_from(code, commands)} |"
    yield "\n## Options for nodes\n"
    yield "All commands that call a node have these options. `cluster` and `backup` have no `--retry`, and `worker`"
    yield "has only `--node` and `--token-file`.\n"
    yield from _list_of(list(_nodes.params), click.Context(_nodes))
    for words, command in commands.items():
        yield from _section_of(words, command)


def _section_of(words: str, command: click.Command) -> Iterator[str]:
    """The help of a command, without the options for nodes. Those of `cqueue serve` have their own page."""
    ctx = click.Context(command)
    arguments = command.collect_usage_pieces(ctx)
    yield f"## {words}\n"
    yield f"`{' '.join([words, *arguments])}`\n"
    yield _as_markdown(inspect.cleandoc(command.help or "").replace("\b\n", "")) + "\n"
    if isinstance(command, Command):
        # Each example has its own block, so that a reader who copies a dry run does not also copy the real one.
        yield from (f"```bash\n# {why}\n{line}\n```\n" for line, why in command.examples)
    if words == "cqueue serve":
        yield "The options are the [settings of a node](settings.md).\n"
        return
    of_nodes = [param.opts for param in _nodes.params]
    yield from _list_of([param for param in command.params if param.opts not in of_nodes], ctx)


def _list_of(params: list[click.Parameter], ctx: click.Context) -> Iterator[str]:
    records = [param.get_help_record(ctx) for param in params if isinstance(param, click.Option)]
    items = [f"- `{flags}`: {_as_markdown(' '.join(text.split()))}\n" for flags, text in filter(None, records)]
    if items:
        yield "".join(items)


def _as_markdown(text: str) -> str:
    """Flags become code, and so do words with signs that Markdown would change."""
    return re.sub(r"`[^`]*`|(?P<plain>--[a-z-]+|[^\s`(\[]*[*<][^\s`]*[^\s`.,;)\]]|\*)", _as_code, text)


def _as_code(found: re.Match[str]) -> str:
    return f"`{found[0]}`" if found["plain"] else found[0]


def _only_from(code: int, commands: dict[str, click.Command]) -> str:
    """The commands that use an exit code, unless it is a common one."""
    ends = [
        f"`{words}`" for words, command in commands.items() if isinstance(command, Command) and code in command.ends
    ]
    return f" ({', '.join(ends)})" if ends and code not in COMMON else ""


if __name__ == "__main__":
    MANUAL.write_text(made(), encoding="utf-8")
