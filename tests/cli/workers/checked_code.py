"""Builds the versions of an application that `cqueue check` compares."""

from __future__ import annotations

from cqueue import App, Dead, context

done: list[str] = []


def step(name: str, kind: type = str) -> None:
    context().step_as(name, kind, lambda: done.append(name) or name)


def app_of(order) -> App:
    app = App()
    app.task(name="order")(order)
    app.task(name="part")(lambda number: number)
    return app


def give_up() -> None:
    raise Dead("no longer sold")
