"""A row of the outbox is encoded when it is written, and no relay encodes it again."""

from contextlib import closing

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from cqueue import App, relay
from tests.client.encrypted import ACME, PRIVATE, encryption, key_of
from tests.relay.databases import File


@pytest.mark.parametrize("has_codec", [False, True])
def test_a_relay_moves_an_encrypted_row_as_it_is(q, tmp_path, has_codec):
    outbox, app = File(tmp_path), App(codec=encryption(), outbox=True)

    @app.task
    def echo(text: str) -> str:
        return text

    engine = create_engine(outbox.url)
    with Session(engine) as session, session.begin():
        handle = echo.using(on_commit=session, tags=ACME).enqueue(PRIVATE)
    engine.dispose()
    assert [PRIVATE in row for (row,) in outbox.rows("job")] == [False]
    with closing(relay.SQLite(outbox.url)) as database:
        mover = relay.Mover(database, app.client if has_codec else q)
        while mover.move():
            pass
    q.run_due(app)
    assert (handle.result(), key_of(q.get(handle.id).payload)) == (PRIVATE, "acme")
