"""`cqueue export` and `cqueue apply` keep the settings of a cluster in a file."""

import re
from functools import partial
from pathlib import Path

import pytest

from cqueue import testing
from cqueue.cli.command import Exit
from cqueue.server.node.config import Settings
from tests.cli.running import run

SECRET, NEW_SECRET = "whsec_" + "B" * 32, "whsec_" + "C" * 32
HOOKS = '[queues.hooks]\npush_url = "https://shop.example.org/hooks"\npush_secret_env = "SECRET"\n'
EVERYTHING = """\
[quotas."shop-*"]
max_bytes = 1000000

[limits.api]
max_in_progress = 4
rate_per_second = 0.5

[queues."mail.eu"]
lease_seconds = 30
backoff = { kind = "linear", seconds = 2, cap_seconds = 3600, jitter = 10 }
priorities = {}
dead_letter_queue = "failed"
labels."a b" = "Grüße \\"x\\"\\n\\U0000007F"

[schedules.nightly]
cron = "0 3 * * *"
time_zone = "Europe/Berlin"
job.queue = "mail.eu"
job.payload = { z = [1, 2.5, true], a = { b = "c" } }

[schedules.poll]
every_seconds = 30
missed = "all"
job.payload_json = "{\\"since\\":null,\\"price\\":1.10}"
job.tags = { team = "shop" }
"""


@pytest.fixture
def q(monkeypatch):
    """A queue that may push to the host of `HOOKS`. No test gives such a queue a job, so nothing is sent."""
    monkeypatch.setattr("cqueue.server.embedded_node.Settings", partial(Settings, push_hosts=("shop.example.org",)))
    with testing.queue() as local:
        yield local


def apply(q, text, *options, **variables):
    return run("apply", "-", *options, node=q.address, stdin=text, **variables)


def export(q):
    return run("export", node=q.address).stdout


def test_a_file_that_resets_the_retention_by_omitting_it_gets_a_warning(q, wording):
    apply(q, "[queues.mail]\nretention_jobs = 200000")
    warned = apply(q, "[queues.mail]", "--dry-run").stderr
    assert warned == wording
    assert "retention_seconds" not in warned
    assert apply(q, "[queues.mail]\nretention_jobs = 5").stderr == wording


def test_an_applied_file_is_exported_as_it_was_and_changes_nothing_the_second_time(q, wording):
    assert apply(q, EVERYTHING).stderr == wording
    assert export(q) == EVERYTHING
    assert apply(q, EVERYTHING, "--prune") == (0, "", wording)


def test_the_export_of_an_empty_cluster_can_be_applied(q):
    assert apply(q, export(q), "--prune").exit_code == 0


def test_another_spelling_of_the_same_settings_is_no_change(q):
    q.configure_queue("mail", backoff={"seconds": 2}, rate_per_second=2)
    text = "[queues.mail]\nmax_depth = 0\nrate_per_second = 2.0\nbackoff.seconds = 2.0\n"
    assert apply(q, text, "--dry-run").exit_code == 0


def test_a_schedule_with_a_scope_is_no_change_while_the_level_of_2_0_is_held(monkeypatch):
    monkeypatch.setattr("cqueue.server.embedded_node.Settings", partial(Settings, hold_level=17))
    text = '[schedules.poll]\nevery_seconds = 30\njob.unique_key = "poll"\njob.unique_scope = "unfinished"\n'
    with testing.queue() as held:
        assert apply(held, text).exit_code == 0
        assert apply(held, text, "--dry-run").exit_code == 0


def test_a_dry_run_shows_the_changes_and_makes_none(q):
    q.configure_queue("mail", max_attempts=3, max_depth=9, labels={"old": "1"})
    said = apply(q, "[queues.mail]\nmax_attempts = 4\n", "--dry-run")
    assert said.exit_code == Exit.DIFFERENT
    assert said.stdout.splitlines() == [
        "change queues.mail",
        "  - max_attempts = 3",
        "  + max_attempts = 4",
        "  - max_depth = 9",
        '  - labels.old = "1"',
    ]
    assert q.get_queue("mail").settings.max_attempts == 3
    apply(q, "[queues.mail]\nmax_attempts = 4\n")
    assert export(q) == "[queues.mail]\nmax_attempts = 4\n"


def test_only_prune_removes_settings_and_it_leaves_jobs_pauses_and_what_programs_declare(q, wording):
    apply(q, EVERYTHING)
    q.enqueue(queue="mail.eu")
    q.pause_queue("mail.eu")
    q.set_schedule("of-an-app", every_seconds=60, job={"tags": {"app": "shop"}})
    q.configure_queue("replies", retention_seconds=60, labels={"declared-by": "Celery"})
    assert apply(q, "[queues]").stdout == ""
    assert apply(q, "[queues]", "--prune").stderr == wording
    assert export(q) == "[queues]\n"
    queue = q.get_queue("mail.eu")
    assert (queue.depth, queue.paused, queue.settings.lease_seconds) == (1, True, 300)
    assert [each.name for each in q.iter_schedules()] == ["of-an-app"]
    assert q.get_queue("replies").settings.retention_seconds == 60
    assert apply(q, "[schedules.of-an-app]\nevery_seconds = 5").stderr == wording


def test_a_changed_schedule_stays_paused(q):
    apply(q, "[schedules.poll]\nevery_seconds = 5")
    q.pause_schedule("poll")
    apply(q, "[schedules.poll]\nevery_seconds = 6")
    assert (q.get_schedule("poll").paused, q.get_schedule("poll").every_seconds) == (True, 6)


@pytest.mark.parametrize(
    "wrong",
    [
        "[queues.b]\n\nmax_attempts = 0",
        "[queues.b]\nmax_atempts = 2",
        "[queues.b]\npaused = true",
        "[queue.b]",
        "[limits]\nmax_in_progress = 1",
        '[schedules.s]\ncron = "0 3 * *"',
        "[schedules.s]\nevery_seconds = 5\njob.priority = -1",
        "[schedules.s]\nevery_seconds = 5\njob.payload = { on = 2026-01-01 }",
        "[schedules.s]\nevery_seconds = 5\njob.payload_json = '{'",
        HOOKS,
        HOOKS.replace("_env", ""),
        '[queues.b]\ndead_letter_queue = "c"\n[queues.c]\ndead_letter_queue = "b"',
    ],
)
def test_a_mistake_is_named_with_its_line_and_nothing_is_changed(q, wrong, wording):
    said = apply(q, f"[queues.a]\nmax_depth = 1\n{wrong}")
    assert said.exit_code == Exit.REFUSED
    assert said.stderr == wording
    assert export(q) == "[queues]\n"


def test_a_circle_through_a_stored_queue_is_named_at_the_table_that_closes_it(q, wording):
    apply(q, '[queues.a]\ndead_letter_queue = "b"')
    said = apply(q, '[queues.other]\n[queues.b]\ndead_letter_queue = "a"')
    assert said.stderr == wording


@pytest.mark.parametrize("text", ["", "# nothing\n", "[queues"])
def test_a_file_that_is_empty_or_not_toml_prunes_nothing(q, text):
    q.set_limit("api", max_in_progress=1)
    assert apply(q, text, "--prune").exit_code == Exit.USAGE
    assert q.get_limit("api").max_in_progress == 1


def test_a_secret_comes_from_the_environment_is_never_shown_and_can_be_replaced(q, wording):
    assert apply(q, HOOKS, SECRET=SECRET).stdout == wording
    assert export(q) == HOOKS.replace('"SECRET"', '"PUSH_SECRET_HOOKS"')
    assert apply(q, HOOKS, SECRET=SECRET).stdout == ""
    assert apply(q, HOOKS).stderr == wording
    assert apply(q, HOOKS, SECRET=NEW_SECRET).stdout == wording
    assert apply(q, HOOKS, SECRET=NEW_SECRET).stdout == ""
    assert apply(q, "[queues.hooks]").exit_code == 0
    assert q.get_queue("hooks").settings.push_url == ""


def test_two_queues_can_swap_their_parts_as_dead_letter_queues(q):
    q.configure_queue("b", dead_letter_queue="a")
    assert apply(q, '[queues.a]\ndead_letter_queue = "b"\n[queues.b]').exit_code == 0


def test_the_files_of_the_guide_can_be_applied(q, wording):
    guide = (Path(__file__).parents[3] / "docs" / "production/configuration-as-code.md").read_text(encoding="utf-8")
    text = "\n".join(re.findall(r"```toml\n(.*?)```", guide, re.DOTALL))
    assert apply(q, text, PUSH_SECRET_SHOP_HOOKS=SECRET).stderr == wording


def test_a_retry_setting_with_its_default_value_is_set_until_the_file_omits_it(q):
    text = "[queues.mail]\nmax_attempts = 5\n"
    apply(q, text)
    assert (export(q), q.get_queue("mail").unset) == (text, ("backoff",))
    apply(q, "[queues.mail]\nmax_depth = 9\nbackoff = {}\n")
    assert q.get_queue("mail").unset == ("max_attempts",)
    apply(q, "[queues.other]\nmax_depth = 9\n", "--prune")
    assert q.get_queue("mail").unset == ("max_attempts", "backoff")
