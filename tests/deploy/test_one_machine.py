"""Runs the commands of "Deploy on one server" and of its backup unit, in a temporary folder and without systemd."""

import re
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo, available_timezones

from tests.deploy.platforms.guides import block, deploy_file
from tests.harness.processes import START_S, environment

GUIDE = "production/one-server.md"


def test_the_nightly_backup_brings_the_jobs_back(start_node, tmp_path):
    def run(command, **variables):
        moved = re.sub(r"/(?:var/lib|etc|tmp)/", lambda found: f"{tmp_path}{found[0]}", command)
        moved = moved.replace("/opt/cqueue/bin/cqueue", f"{sys.executable} -m cqueue")
        subprocess.run(["sh", "-ec", moved], cwd=backups, env=environment(**variables), check=True, timeout=START_S)

    backups = tmp_path / "var/lib/cqueue-backups"
    backups.mkdir(parents=True)
    run("\n".join(line for line in block(GUIDE, "pip install").splitlines() if "/etc/cqueue" in line))
    settings = tmp_path / "etc/cqueue/cqueue.toml"
    node = start_node(config=str(settings))
    node.call("PUT", "/jobs/enqueue", {"payload": "before"})

    days = {datetime.now().astimezone().isoweekday()}
    unit = deploy_file("systemd/cqueue-backup.service").replace("\\\n", " ")
    for command in re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE):
        run(command.replace("$$", "$").replace("%%", "%"), CQUEUE_NODE=f"{node.host}:{node.port}")
    days.add(datetime.now().astimezone().isoweekday())
    [backup] = backups.iterdir()
    assert int(backup.stem) in days
    backup.rename(backups / "1.backup")

    node.call("PUT", "/jobs/enqueue", {"payload": "after"})
    node.stop()
    node.wait_gone()
    run(re.search(r"runuser -u cqueue -- (.*)", block(GUIDE, "runuser"))[1])
    node.start_ready()
    assert node.call("GET", "/jobs/1").body["payload"] == "before"
    assert node.call("GET", "/jobs/2").status == 410


def test_the_nightly_backup_runs_no_command_that_loads_the_jobs():
    commands = re.findall(r"/bin/cqueue (\w+)", deploy_file("systemd/cqueue-backup.service"))
    assert commands == ["backup"]


def test_the_time_of_the_nightly_backup_exists_on_every_day_in_every_zone():
    [clock] = re.findall(r"^OnCalendar=(.*)$", deploy_file("systemd/cqueue-backup.timer"), re.MULTILINE)
    days = [date(2026, 1, 1) + timedelta(days=number) for number in range(365)]
    zones = available_timezones()
    assert "Europe/Helsinki" in zones
    for zone in map(ZoneInfo, zones):
        planned = [datetime.combine(day, time.fromisoformat(clock), zone) for day in days]
        assert [each for each in planned if each.astimezone(UTC).astimezone(zone).time() != each.time()] == []
