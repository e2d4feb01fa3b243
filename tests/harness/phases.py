"""Says when each test runs: in one of the three phases of `.ci/run`, or before a release.

The phase follows from the test's tier, unless `EXCEPTIONS` names the test. `--phase NAME` selects the tests of a phase.
"""

from __future__ import annotations

from typing import Final

IN_PROCESS, NODES, CLUSTERS, RELEASE = PHASES = ("in-process", "nodes", "clusters", "release")

OF_TIER: Final = {"quick": IN_PROCESS, "slow": IN_PROCESS, "processes": NODES}
"""The other tiers run before a release."""

EXCEPTIONS: Final = {
    "long": {
        "simulation/test_old_rules.py": RELEASE,
        "simulation/test_seeds.py::test_more_fixed_seeds": RELEASE,
        "simulation/": IN_PROCESS,
        "compatibility/releases/test_recorded.py": IN_PROCESS,
        "worker/generated_handlers/test_programs.py::test_a_program_returns": NODES,
        "worker/generated_handlers/test_programs.py::test_a_deployment_harms_no_job": NODES,
        "worker/generated_handlers/test_repairs.py::test_the_advised_repairs": NODES,
        "compatibility/releases/test_mixed.py": CLUSTERS,
    },
    "processes": {
        "benchmarks/": RELEASE,
        # These tests start their clusters without the fixture `start_cluster`.
        "cli/nodes/test_dev.py": CLUSTERS,
        "docs/test_shell_examples.py": CLUSTERS,
        "node/test_backup.py::test_a_cluster_grows": CLUSTERS,
    },
    "root": {"cluster/test_history.py": CLUSTERS, "cluster/test_full_disks.py": CLUSTERS},
    "docker": {"deploy/containers/test_cluster.py::test_consumers_can_be_added": CLUSTERS},
    # The main paths of the other tiers.
    "browser": {
        "web/ui/test_ui.py::test_the_page_follows_a_job": NODES,
        "web/ui/test_ui.py::test_the_page_asks_for_a_token": NODES,
        "web/ui/test_ui.py::test_a_queue_can_be_paused": NODES,
        "web/ui/test_ui.py::test_a_schedule_can_be_created": NODES,
        "web/ui/test_ui.py::test_a_job_shows_its_steps": NODES,
        "web/ui/test_ui.py::test_no_field_of_a_job_is_interpreted": NODES,
    },
    "celery": {
        "celery/test_transport.py::test_jobs_end_as_their_tasks_do[5.7": NODES,
        "celery/test_transport.py::test_a_killed_worker_loses_no_task": NODES,
        "celery/test_transport.py::test_a_retry_is_a_failed_attempt": NODES,
        "celery/test_backend.py::test_results_are_kept": NODES,
        "celery/test_backend.py::test_chords_have_any_shape": NODES,
    },
    "frameworks": {
        "compatibility/libraries/test_django.py::test_the_tests_of_the_project_pass[django]": NODES,
        "compatibility/libraries/test_sentry.py::test_each_dead_job_is_one_event[tasks-Sentry 3]": NODES,
        "compatibility/libraries/test_sentry.py::test_each_dead_job_is_one_event[Django-Sentry 3]": NODES,
    },
    "javascript": {
        "client/both_languages/": NODES,
        "javascript/test_package.py::test_the_main_example": NODES,
        "javascript/test_steps.py": NODES,
        "javascript/test_worker.py": NODES,
        "worker/": NODES,
    },
    "package": {"packages/test_installation.py::test_each_distribution_can_be_installed": NODES},
    "relay": {
        "relay/test_relay.py": NODES,
        "relay/test_rows.py": NODES,
        "relay/test_django.py::test_each_process": NODES,
    },
    "sqs": {"web/sqs/sdks/test_sdks.py": NODES},
}
"""{tier: {the start of the ids of tests, below `tests/`: their phase}}. The first match counts."""


def phase_of(test_id: str, tier: str, *, starts_cluster: bool) -> str:
    """The phase of a test. A test that starts a cluster never runs among those with single nodes."""
    named = (phase for start, phase in EXCEPTIONS.get(tier, {}).items() if test_id.startswith(f"tests/{start}"))
    phase = next(named, OF_TIER.get(tier, RELEASE))
    if phase == NODES and starts_cluster:
        return CLUSTERS if tier == "processes" else RELEASE
    return phase
