"""`cqueue token`: creates API tokens, and checks the tokens file, which holds their hashes.

A new token is printed to stdout once and stored nowhere; messages go to stderr.
"""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final, cast

import click

from cqueue.cli import output
from cqueue.cli.command import LOCAL, Command
from cqueue.server.web.auth import api_tokens
from cqueue.server.web.auth.principal import EVERYTHING, ROLES, Role

DAYS_MAX: Final = 3_650


@click.group()
def token() -> None:
    """Create API tokens and check tokens files."""


@token.command(
    cls=Command,
    examples=[
        (
            "cqueue token new --name mailer --role consumer --queues mail --file tokens.toml",
            "create a token for the consumers of a queue",
        )
    ],
    ends=LOCAL,
)
@click.option("--name", required=True, metavar="NAME", help="Name of the caller, for the audit log.")
@click.option(
    "--role", "roles", required=True, multiple=True, type=click.Choice(ROLES), help="Role of the caller; repeatable."
)
@click.option(
    "--queues",
    required=True,
    multiple=True,
    metavar="PATTERN",
    help="Queues the caller may use; * matches any characters; repeatable, or separated by commas.",
)
@click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Days until the token expires; by default, never.")
@click.option("--file", metavar="FILE", help="Tokens file to add the token to; created if missing.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def new(
    name: str, roles: tuple[str, ...], queues: tuple[str, ...], days: int | None, file: str | None, *, as_json: bool
) -> None:
    """Create a token and print it.

    The tokens file stores only the token's hash, so the token cannot be shown again. Running nodes reload the file
    on SIGHUP.
    """
    expires = None if days is None else datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)
    patterns = [pattern.strip() for given in queues for pattern in given.split(",")]
    try:
        secret, body = api_tokens.new(name, cast("list[Role]", list(roles)), patterns, expires)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    stanza = api_tokens.stanza(body)
    if file is not None:
        api_tokens.append(Path(file), body)
    if as_json:
        output.echo(json.dumps({"token": secret, "stanza": stanza}))
        return
    output.echo(secret)
    if file is None:
        output.echo(f"\nFor the tokens file:\n\n{stanza}", err=True)
    else:
        output.echo(f"added the token {name} to {file}; a running node loads it when it gets SIGHUP", err=True)


@token.command(cls=Command, examples=[("cqueue token check tokens.toml", "list the tokens of a file")], ends=LOCAL)
@click.argument("file")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def check(file: str, *, as_json: bool) -> None:
    """Validate the tokens file FILE, and list its tokens and groups.

    The exit code is 0 if nodes accept the file, and 2 if not.
    """
    tokens, groups = api_tokens.read(Path(file))
    found = [_shown(each) for each in tokens]
    if as_json:
        output.echo(json.dumps(found))
        return
    for each in found:
        until = each["expires"] or "does not expire"
        output.echo(f"{each['name']}  {','.join(each['roles'])}  {','.join(each['queues'])}  {until}")
    for name, grant in groups:
        roles = [role for role in ROLES if role in grant.roles]
        output.echo(f"{name}  {','.join(roles)}  {','.join(grant.patterns)}  group")
    output.echo(f"{file}: {len(found)} tokens", err=True)


def _shown(each: api_tokens.Token) -> dict[str, Any]:
    principal = each.principal
    expires = None if each.expires_s is None else datetime.fromtimestamp(each.expires_s, UTC).isoformat()
    roles = [role for role in ROLES if role in principal.roles]
    return {
        "name": principal.name,
        "roles": roles,
        "queues": [EVERYTHING] if principal.queues is None else list(principal.queues),
        "expires": expires,
        "expired": each.has_expired,
    }
