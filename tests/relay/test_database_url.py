"""The URL of the relay's database."""

from __future__ import annotations

import psycopg
import pytest

from cqueue.relay.postgresql import PostgreSQL


def test_the_error_for_a_malformed_url_does_not_quote_its_password():
    with pytest.raises(psycopg.ProgrammingError, match="percent-encode") as raised:
        PostgreSQL("postgresql://shop:secret%zz@127.0.0.1:1/shop")
    assert "secret" not in str(raised.value)
