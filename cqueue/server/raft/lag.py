"""Measures whether a node applies committed entries promptly. Readiness depends on this; Raft's safety does not.

Under load, a healthy follower often lacks the very last committed entries. So the node notes the leader's commit index
as a goal, measures the time until it has applied that entry, and then notes the next goal.
"""


class Lag:
    """The lag is short if the last goal was reached within `lag_s_max`, and the present goal is not overdue."""

    def __init__(self, lag_s_max: float) -> None:
        self._lag_s_max = lag_s_max
        self._goal_index: int | None = None
        self._due_s = 0.0
        self._was_prompt = False

    def note(self, applied_index: int, commit_index: int | None, now_s: float) -> None:
        """Record the node's progress. `commit_index` is the leader's, or None if the node follows no leader."""
        if commit_index is None or self._goal_index is None:
            self._was_prompt = False
        elif applied_index >= self._goal_index:
            self._was_prompt = now_s <= self._due_s
        else:
            return
        self._goal_index = commit_index
        self._due_s = now_s + self._lag_s_max

    def is_short(self, now_s: float) -> bool:
        """Whether the node keeps up with its leader."""
        return self._was_prompt and now_s <= self._due_s
