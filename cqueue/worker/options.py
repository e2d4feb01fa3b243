"""The options that `cqueue worker` and `manage.py cqueue_worker` share. Each command adds a few of its own."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from cqueue.worker.settings import SETTINGS, Settings


class Option(NamedTuple):
    """An option of a command that runs a worker. If it is not given, the worker's own setting stays.

    name: the key of its value for `settings_of`. `until_empty` is an argument of `Worker.run`.
    kind: the type of its value: `bool` for a flag, and `list` for texts from a repeatable option.
    """

    flag: str
    name: str
    kind: type
    metavar: str | None
    help: str


def help_of(name: str) -> str:
    """The help for the flag of a setting."""
    setting, default = SETTINGS[name], getattr(Settings, name)
    parts = [setting.help]
    if setting.kind is list:
        parts.append("repeatable")
    if setting.unset:
        parts.append(f"by default, {setting.unset}")
    elif default:
        parts.append(f"by default, {default:g}")
    return "; ".join(parts) + "."


def name_of(flag: str) -> str:
    """The identifier for a flag, such as `no_fork` for `--no-fork`."""
    return flag.removeprefix("--").replace("-", "_")


def _options_of_settings() -> Iterator[Option]:
    for name, setting in SETTINGS.items():
        if setting.flag is None:
            continue
        flag, _, metavar = setting.flag.partition(" ")
        yield Option(flag, name, setting.kind, metavar or None, help_of(name))
        if setting.other_flag:
            flag, _, text = setting.other_flag
            yield Option(flag, name_of(flag), bool, None, f"{text}.")


OPTIONS: Final = (
    *_options_of_settings(),
    Option("--until-empty", "until_empty", bool, None, "Exit when no job is ready."),
)


def settings_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Turn the values of options into settings. A flag that is not given becomes None, so that the code decides."""
    settings = {name: None if value is False else value for name, value in options.items()}
    for name, setting in SETTINGS.items():
        if setting.other_flag:
            flag, value, _ = setting.other_flag
            if settings.pop(name_of(flag)):
                settings[name] = value
    return settings


def tags_of(texts: Iterable[str]) -> dict[str, str]:
    """Parse the values of `--tag`. Raises `ValueError` if one is not NAME:VALUE."""
    if wrong := [text for text in texts if ":" not in text]:
        raise ValueError(f"{wrong[0]!r} is not NAME:VALUE")
    return dict(text.split(":", 1) for text in texts)
