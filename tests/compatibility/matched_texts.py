"""Texts that a released program recognises by comparing strings. They must not be reworded.

`test_matched_texts.py` checks that each is still produced. All other messages are compared with snapshots.
"""

from typing import Final

UNKNOWN_FIELD: Final = ": unknown field"
"""Ends the refusal of a field, after its JSON pointer.

Workers in Python and Node.js conclude from it that the node is too old for the field. `cqueue enqueue --file` suggests
`--as-payload` when it finds the words.
"""

UNKNOWN_TASK: Final = "there is no such task in the code of this worker"
"""The line that a Django worker adds to a job's log. Other workers find it to learn how long the job has waited."""

CHILD_TIMED_OUT: Final = "had not ended at the timeout"
"""The reason that a worker stores with the steps of a job. A replay sets `ChildFailed.timed_out` by it."""

CRASHED: Final = "the worker's process ended while this job ran, with "
"""Begins the error of a crash in a forked process. The worker that gets the job next runs it alone."""

BLOCKED: Final = ", and blocked its process"
"""Follows the error of a time limit. The worker that gets the job next runs it alone, too."""

TIMED_OUT: Final = "timed out after "
"""Begins the error of a time limit. The last retry of a job of a batch then runs alone."""

WHOLE_BATCH: Final = "Raised for the whole batch\n"
"""Begins the error of a job whose batch function has raised. The job's last retry then runs alone, too."""

KEY_OF_OTHER_TYPE: Final = "a job of another type holds the unique key"
"""Begins the refusal of an enqueue. A worker parks the workflow whose call gets it."""
