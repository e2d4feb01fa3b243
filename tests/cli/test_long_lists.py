"""A list of many pages may take long although the node responds."""

from threading import Timer

from cqueue.cli import client, output
from tests.cli.running import at, good


def test_the_first_page_cancels_the_note_that_no_node_responds(q, monkeypatch):
    notes, cancelled_before_printing = [], []

    def patient_timer(_delay_s, *call):
        notes.append(Timer(3_600, *call))
        return notes[-1]

    monkeypatch.setattr(client, "Timer", patient_timer)
    monkeypatch.setattr(output, "table", lambda *_, **__: cancelled_before_printing.append(notes[-1].finished.is_set()))
    q.enqueue()
    good(at(q, "list", "--all"))
    assert cancelled_before_printing == [True]
