"""Large uploads take turns, as many at once as have arrived lately."""

import subprocess

import pytest

pytestmark = pytest.mark.javascript

PROGRAM = """
import { setImmediate } from "node:timers/promises";
import { TO_CODECS, Turns } from "./node_modules/cqueue-client/dist/turns.js";

const turns = new Turns({ ...TO_CODECS, latelyMs: 1e6, patienceMs: 1e6 }, new AbortController().signal);
const ends = [];
for (let count = 0; count < 8; count++) turns.run(5e6, () => new Promise((end) => ends.push(end)));
await turns.run(100, setImmediate);
while (ends.length > 0) {
  console.log(String(ends.length));
  for (const end of ends.splice(0)) end();
  await setImmediate();
}
"""


def test_more_uploads_run_at_once_as_they_arrive_and_a_small_one_passes(project):
    command = ["node", "--input-type=module", "-e", PROGRAM]
    assert subprocess.check_output(command, cwd=project, text=True).split() == ["1", "1", "2", "4"]
