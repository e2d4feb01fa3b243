"""`CheckRun`: the state of a handler that `cqueue check` only replays. A job that really runs has none."""

from dataclasses import dataclass, field


@dataclass(slots=True)
class CheckRun:
    """Records how far a replay comes. The first new step ends the handler, as a wait does.

    Any branch of the handler may write, and only adds. The check reads the record once the handler has ended.

    new_names: the steps and waits that the handler has come to, and for which the job has no outcome.
    is_at_new_step: whether the handler has come to a new step, and not only to new waits.
    lost_fields: the stored fields that the types of the code have no place for.
    """

    new_names: list[str] = field(default_factory=list)
    is_at_new_step: bool = False
    lost_fields: list[str] = field(default_factory=list)
