"""The table `cqueue_transactions`, which has a row for each transaction step that has ended. It is a stored format.

    id            `JOB/CREATED/DIGEST`; see `id_of`
    lease_token   of the newest lease that has claimed the step
    result        the step's JSON after the app's codecs; NULL if the step has failed
    check_at      when to ask whether the job still needs the row, in seconds since the Unix epoch

A step claims its row before its function runs. The row's lock makes a second worker wait for the first one's outcome.
A row without a result is a fence: a worker with an older lease must not commit once a newer one has got an error.
"""

import time
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Final

from cqueue.client.job_fields import Job
from cqueue.client.requests import minimal
from cqueue.client.sync_client import Client
from cqueue.errors import Refused
from cqueue.relay.database import Statements
from cqueue.tasks import in_tests

TABLE: Final = "cqueue_transactions"
DAY_S: Final = 86_400
KEPT_S: Final = 7 * DAY_S
"""How long each row stays at least, because a paused worker or a restored backup may come to its step again."""
UNKNOWN_KEPT_S: Final = 366 * DAY_S
"""How long after its job's creation a row stays if the nodes do not know that job, or the token may not read it."""
ROWS_MAX: Final = 500
"""How many rows one round of `delete_old` checks."""

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_CLAIM: Final = (
    "INSERT INTO cqueue_transactions (id, lease_token, check_at) VALUES (%s, %s, %s)"
    " ON CONFLICT (id) DO UPDATE SET lease_token = excluded.lease_token, check_at = excluded.check_at"
    " WHERE cqueue_transactions.result IS NULL AND cqueue_transactions.lease_token <= excluded.lease_token"
)


class Superseded(Exception):
    """The step has failed under a newer lease of its job."""


def id_of(job: Job, step: str) -> str:
    """The id of a step's row. It survives retries, redrives, moves and restores, and changes with each rewind.

    A job's number alone may be used again by a new cluster, so the time of its creation follows. In tests even that
    time can repeat, because they freeze the clock.
    """
    test_queue = in_tests.open_queues[-1]._identity if in_tests.open_queues else ""  # noqa: SLF001 - cqueue's own
    rewound_ms = 0 if job.rewound_at is None else _ms_of(job.rewound_at)
    digest = sha256(f"{test_queue}\0{job.type}\0{rewound_ms}\0{step}".encode()).hexdigest()[:32]
    return f"{job.id}/{_ms_of(job.created_at)}/{digest}"


def _ms_of(moment: datetime) -> int:
    return (moment - _EPOCH) // timedelta(milliseconds=1)


def claim(database: Statements, row_id: str, lease_token: int) -> str | None:
    """Lock a step's row until the transaction ends, and return None; or return the result that the row has.

    Raises:
        Superseded: the row is the fence of a newer lease.
    """
    if database.execute(_CLAIM, (row_id, lease_token, int(time.time()) + KEPT_S)).rowcount:
        return None
    result: str | None = database.execute("SELECT result FROM cqueue_transactions WHERE id = %s", (row_id,)).fetchone()[
        0
    ]
    if result is None:
        raise Superseded("another worker has run the step under a newer lease")
    return result


def complete(database: Statements, row_id: str, result: str) -> bool:
    """Give a claimed row its result. Returns False if the row is gone, because the transaction was rolled back."""
    return bool(database.execute("UPDATE cqueue_transactions SET result = %s WHERE id = %s", (result, row_id)).rowcount)


def newest_jobs(database: Statements) -> set[str]:
    """`JOB/CREATED` for the jobs of a few rows that were written or checked last."""
    rows = database.execute("SELECT id FROM cqueue_transactions ORDER BY check_at DESC LIMIT 10").fetchall()
    return {row[0].rpartition("/")[0] for row in rows}


def delete_old(database: Statements, client: Client) -> bool:
    """Check some old rows, and delete those that no job needs. Returns whether more may be due.

    The rows are first put off by a day, so that the workers share the work, and no lock is held during requests.
    """
    now_s = int(time.time())
    due = "SELECT id FROM cqueue_transactions WHERE check_at <= %s ORDER BY check_at LIMIT %s"
    put_off = f"UPDATE cqueue_transactions SET check_at = %s WHERE check_at <= %s AND id IN ({due}) RETURNING id"  # noqa: S608 - constants
    ids = [row[0] for row in database.execute(put_off, (now_s + DAY_S, now_s, now_s, ROWS_MAX)).fetchall()]
    jobs = {each.rpartition("/")[0] for each in ids}
    ended = {job for job in jobs if not _may_run_again(client, job, now_s)}
    if unneeded := [each for each in ids if each.rpartition("/")[0] in ended]:
        places = ", ".join(["%s"] * len(unneeded))
        database.execute(f"DELETE FROM cqueue_transactions WHERE id IN ({places})", unneeded)  # noqa: S608 - places
    return bool(ids)


def _may_run_again(client: Client, identity: str, now_s: int) -> bool:
    """Whether the job `JOB/CREATED` is unfinished, or can be redriven."""
    found = find(client, identity)
    if isinstance(found, Job):
        return found.status != "CONCLUDED"
    created_s = int(identity.partition("/")[2]) // 1_000
    return found == "not_found" and now_s < created_s + UNKNOWN_KEPT_S


def find(client: Client, identity: str) -> Job | str:
    """The job `JOB/CREATED`; or `gone` if it was deleted, or `not_found` if the nodes do not know or show it."""
    job_id, created_ms = map(int, identity.split("/"))
    try:
        job = client.run(minimal.get(job_id))
    except Refused as error:
        if error.code not in {"gone", "not_found"}:
            raise
        return error.code
    return job if _ms_of(job.created_at) == created_ms else "not_found"
