"""Commands that change queues, and the limits that they share."""

from __future__ import annotations

import re

from cqueue.cli.command import Exit
from cqueue.testing import LocalQueue
from tests.cli.running import at, good


def test_configure_changes_the_settings_of_a_queue(q: LocalQueue) -> None:
    """Names and values are those of the HTTP API. An invalid setting is named in the error."""
    rows = good(at(q, "configure", "mail", "rate_per_second=0.05", 'fairness_weights={"ann": 3}')).rows
    assert ["rate_per_second", "0.05"] in rows
    assert good(at(q, "configure", "mail", "max_depth=7", "--json")).values[0]["settings"]["fairness_weights"] == {
        "ann": 3
    }
    for setting, hint in (("max_depth", "SETTING=VALUE"), ("max_depth=much", "max_depth"), ("depth=1", "depth")):
        said = at(q, "configure", "mail", setting)
        assert said.exit_code != 0
        assert hint in said.stderr


def test_queues_are_paused_and_resumed(q: LocalQueue) -> None:
    """The commands take several queues, and print their new states."""
    q.enqueue(queue="mail")
    q.enqueue(queue="sms")
    assert [row[7:] for row in good(at(q, "pause", "mail", "sms")).rows] == [["paused", "309"]] * 2
    assert ["paused", "yes"] in good(at(q, "queues", "mail")).rows
    assert good(at(q, "resume", "mail", "--json")).values[0]["paused"] is False
    assert good(at(q, "queues")).rows[0][:4] == ["mail", "1", "0", "0"]


def test_push_changes_the_push_settings_of_a_queue(q: LocalQueue) -> None:
    """A node without `--push-hosts` refuses a URL, but accepts the other settings."""
    assert at(q, "push", "mail").exit_code == Exit.USAGE
    assert at(q, "push", "mail", "http://127.0.0.1/", "--off").exit_code == Exit.USAGE
    refused = at(q, "push", "mail", "http://127.0.0.1/")
    assert (refused.exit_code, refused.stdout) == (Exit.REFUSED, "")
    assert "--push-hosts" in refused.stderr
    good(at(q, "push", "mail", "--concurrency", 2, "--timeout", 60))
    good(at(q, "push", "mail", "--off"))
    settings = q.get_queue("mail").settings
    assert (settings.push_url, settings.push_concurrency, settings.push_timeout_seconds) == ("", 2, 60)


def test_a_limit_is_set_listed_shown_and_deleted(q: LocalQueue, wording) -> None:
    """Settings that a command does not give are off."""
    said = at(q, "limit", "set", "api", "--rate-per-second", 0.001, "--rate-burst", 2, "--max-in-progress", 3)
    assert said.exit_code == 0
    assert said.rows[:5] == [
        ["name", "api"],
        ["in_use", "0"],
        ["max_in_progress", "3"],
        ["rate_per_second", "0.001"],
        ["rate_burst", "2"],
    ]
    assert at(q, "enqueue", "--shared-limit", "api", "--limit-weight", 2).exit_code == 0
    assert at(q, "enqueue", "--shared-limit", "api", "--queue", "sms").exit_code == 0
    q.dequeue()
    assert at(q, "explain", 2).rows[0][2] == wording
    assert at(q, "limit", "list", "--stale").rows[0][:5] == ["api", "2", "3", "0.001", "2"]
    assert at(q, "limit", "set", "api", "--json").values[0]["max_in_progress"] == 0
    assert [each["in_use"] for each in at(q, "limit", "list", "--json").values] == [2]
    assert at(q, "limit", "delete", "api") == (0, "", "")
    missing = at(q, "limit", "show", "api")
    assert (missing.exit_code, missing.stderr) == (Exit.REFUSED, wording)
    assert "limit_not_found" in missing.stderr


def test_a_mistyped_limit_is_listed_and_explained(q: LocalQueue, wording) -> None:
    """Nothing limits the jobs that name it."""
    q.enqueue(shared_limit="apl")
    assert at(q, "limit", "list").rows[0][:3] == ["apl", "0", wording]
    assert at(q, "explain", 1).rows[0][2] == wording


def test_quotas_are_set_listed_and_deleted(q: LocalQueue, wording) -> None:
    """Sizes may have a unit. The status names a quota that is used up, and the queues that fill it."""
    q.enqueue("x" * 593, queue="shop-mail")
    assert good(at(q, "quota", "set", "shop-*", "--max-bytes", "4kB")).rows == [["shop-*", "4000", "3460", "0", "2560"]]
    assert re.sub(r"\d\d:\d\d", "<time>", good(at(q, "status")).stdout) == wording
    assert at(q, "quota", "set", "shop-*", "--max-bytes", "2 apples").exit_code == 2
    assert good(at(q, "quota", "list", "--json")).values[0]["quotas"][0]["max_bytes"] == 4_000
    good(at(q, "quota", "delete", "shop-*"))
    assert good(at(q, "quota", "list")).rows == []
