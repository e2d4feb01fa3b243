"""`cqueue completion`: prints the scripts with which shells complete commands, options and names of queues.

Importing this module replaces click's script for bash.
"""

import os
import re
from typing import Any, Final

import click
from click.shell_completion import BashComplete, CompletionItem, FishComplete, ZshComplete, add_completion_class

from cqueue.cli.command import Command, Exit


class _Bash(BashComplete):
    """Bash completion that quotes its results. Otherwise bash would run shell code contained in a queue name.

    `compopt -o filenames` is not sufficient, because it does not quote `$` and backquotes.
    """

    source_template = """\
%(complete_func)s() {
    local line value
    COMPREPLY=()
    while IFS= read -r line; do
        value=${line#*,}
        case ${line%%%%,*} in
            dir) compopt -o dirnames ;;
            file) compopt -o default ;;
            plain) COMPREPLY+=("$value") ;;
        esac
    done < <(IFS=$'\\n'; COMP_WORDS="${COMP_WORDS[*]}" COMP_CWORD=$COMP_CWORD %(complete_var)s=bash_complete "$1")
}
complete -o nosort -F %(complete_func)s %(prog_name)s
"""

    def format_completion(self, item: CompletionItem[Any]) -> str:
        """See `click.shell_completion.ShellComplete`."""
        words = os.environ["COMP_WORDS"].split("\n")
        position = int(os.environ["COMP_CWORD"])
        return f"{item.type},{_quoted(item.value, words[position][:1] if position < len(words) else '')}"


def _quoted(value: str, begun: str) -> str:
    """Quote a value for bash. begun: the quote at the start of the word that is being completed, if any."""
    if begun == "'":
        return value.replace("'", r"'\''")
    # `!` cannot be escaped inside double quotes: close them, and put it into single quotes.
    if begun == '"':
        return re.sub(r'([\\$`"])', r"\\\1", value).replace("!", "\"'!'\"")
    return re.sub(r"([^\w@%+=:,./-])", r"\\\1", value)


class _Fish(FishComplete):
    """Fish completion that keeps commas in names. click's own script splits a completion at each comma."""

    source_template = FishComplete.source_template.replace('string split ","', 'string split -m 1 ","')


add_completion_class(_Bash)
_KINDS: Final = {"bash": _Bash, "zsh": ZshComplete, "fish": _Fish}


@click.command(
    cls=Command,
    examples=[
        ("cqueue completion bash > ~/.local/share/bash-completion/completions/cqueue", "install completion for bash"),
        ("cqueue completion zsh > ~/.zfunc/_cqueue", "install completion for zsh, if ~/.zfunc is in fpath"),
        ("cqueue completion fish > ~/.config/fish/completions/cqueue.fish", "install completion for fish"),
    ],
    ends=(Exit.DONE, Exit.USAGE),
)
@click.argument("shell", type=click.Choice(list(_KINDS)))
def completion(shell: str) -> None:
    """Print a completion script for a shell.

    It completes commands, options and queue names. Queue names come from the node in CQUEUE_NODE or config.toml, if it
    responds.
    """
    main = click.get_current_context().find_root().command
    click.echo(_KINDS[shell](main, {}, "cqueue", "_CQUEUE_COMPLETE").source())
