"""The routes of quotas, and where the bytes of queues are shown."""

from __future__ import annotations

from cqueue.server.core.types import constants
from tests.harness.wording import without_numbers
from tests.server.web.web import Web


def test_a_full_quota_refuses_jobs_and_is_in_the_status(web: Web, wording) -> None:
    """The status names the queues that hold the most."""
    web.send("PUT", "/quotas/shop-*", {"max_bytes": 15_000})
    for queue, size in (("shop-a", 1_000), ("shop-b", 8_000), ("other", 9_000)):
        web.send("PUT", "/jobs/enqueue", {"queue": queue, "payload": "x" * size})

    refused = web.send("PUT", "/jobs/enqueue", {"queue": "shop-a", "payload": "x" * 1_000})

    assert (refused.status, refused.json["code"], refused.json["detail"]) == (503, "queue_full", wording)
    assert [each["bytes"] for each in web.send("GET", "/queues").json["queues"]] == [9_307, 1_307, 8_307]
    assert web.send("GET", "/status").json["limits"] == [
        {
            "limit": "quota",
            "used": 14_734,
            "allowed": 15_000,
            "pattern": "shop-*",
            "largest": {"shop-b": 8_307, "shop-a": 1_307},
        }
    ]


def test_setting_a_quota_warns_of_what_does_not_fit(web: Web, wording) -> None:
    """A quota within another one does not count twice."""

    def warnings(pattern: str, max_bytes: int) -> str:
        return " ".join(web.send("PUT", f"/quotas/{pattern}", {"max_bytes": max_bytes}).json.get("warnings", ()))

    half = constants.BYTES_MAX_DEFAULT // 2
    web.send("PUT", "/jobs/enqueue", {"queue": "small"})

    assert (warnings("a-*", half), warnings("a-mail-*", half)) == ("", "")
    assert without_numbers(warnings("small", 1)) == wording
    assert without_numbers(warnings("b-*", half)) == wording
