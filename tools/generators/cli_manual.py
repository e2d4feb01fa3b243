"""Generates docs/reference/cli.md below its hand-written part: `python -m tools.generators.cli_manual`.

It names the commands. `--help` says what they do, and has their options and examples.
"""

from __future__ import annotations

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
    of_nodes = _options_of(_nodes)
    yield "\n## Options for nodes\n"
    exceptions = "`cluster` and `backup` have no `--retry`, and `worker` has only `--node` and `--token-file`"
    yield f"All commands that call a node have {', '.join(of_nodes)}, but {exceptions}.\n"
    yield "## Commands\n"
    yield ", ".join(f"`{words.removeprefix('cqueue ')}`" for words in commands) + "\n"


def _only_from(code: int, commands: dict[str, click.Command]) -> str:
    """The commands that use an exit code, unless it is a common one."""
    ends = [
        f"`{words}`" for words, command in commands.items() if isinstance(command, Command) and code in command.ends
    ]
    return f" ({', '.join(ends)})" if ends and code not in COMMON else ""


def _options_of(command: click.Command) -> list[str]:
    return [f"`{param.opts[0]}`" for param in command.params if isinstance(param, click.Option)]


if __name__ == "__main__":
    MANUAL.write_text(made(), encoding="utf-8")
