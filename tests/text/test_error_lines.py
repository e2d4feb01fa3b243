"""The line of an error text that names the error, and which errors belong together."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.text.error_lines import LINE_CHARS_MAX, failure_id, folded, last_line

PYTHON = """Traceback (most recent call last):
  File "/app/jobs.py", line 12, in send
    charge(order)
    ~~~~~~^^^^^^^
  File "/app/pay.py", line 4, in charge
    raise KeyError("card")
KeyError: 'card'

During handling of the above exception, another exception occurred:

Traceback (most recent call last):
  File "/app/jobs.py", line 14, in send
    raise PaymentFailed("order 4711 was not paid")
app.errors.PaymentFailed: order 4711 was not paid
"""
SQLALCHEMY = """Traceback (most recent call last):
  File "/app/db.py", line 9, in save
    session.commit()
sqlalchemy.exc.IntegrityError: (psycopg2.errors.UniqueViolation) duplicate key violates "orders_pkey"
DETAIL:  Key (id)=(4711) already exists.

[SQL: INSERT INTO orders (id) VALUES (%(id)s)]
(Background on this error at: https://sqlalche.me/e/20/gkpj)"""
GROUP = """  + Exception Group Traceback (most recent call last):
  |   File "/app/sync.py", line 3, in main
  |     async with TaskGroup() as tasks:
  | ExceptionGroup: unhandled errors in a TaskGroup (1 sub-exception)
  +-+---------------- 1 ----------------
    | Traceback (most recent call last):
    |   File "/app/sync.py", line 8, in fetch
    |     raise TimeoutError("no answer from the shop")
    | TimeoutError: no answer from the shop
    +------------------------------------"""
RICH = """╭─────── Traceback (most recent call last) ───────╮
│ /app/jobs.py:12 in send                         │
│ ❱ 12     charge(order)                          │
╰─────────────────────────────────────────────────╯
ValueError: no card"""
NODE = """/app/send.js:3
    throw new TypeError("x");
    ^

TypeError: Cannot read properties of undefined (reading 'id')
    at send (/app/send.js:3:9)
    at async Promise.all (index 0) {
  code: 'ERR_X',
  [cause]: Error: socket hang up
      at connResetException (node:internal/errors:720:14)
}

Node.js v20.11.0"""
JAVA = """exit code 1: Started the worker
java.lang.IllegalStateException: Order 4711 has no customer
\tat com.acme.Orders.load(Orders.java:31)
\tat com.acme.Main.main(Main.java:9)
Caused by: java.sql.SQLException: Connection refused
\tat com.acme.Db.open(Db.java:5)
\t... 2 more"""
JAVA_LINE = "java.lang.IllegalStateException: Order 4711 has no customer"
DOTNET = """Unhandled exception. System.InvalidOperationException: Sequence contains no elements
 ---> System.Exception: inner
   at Acme.Db.Open() in C:\\src\\Db.cs:line 5
   --- End of inner exception stack trace ---
   at Acme.Orders.Load(Int32 id) in C:\\src\\Orders.cs:line 12"""
GO = """2024/05/01 12:00:00 start
panic: runtime error: index out of range [5] with length 3

goroutine 1 [running]:
main.main()
\t/app/main.go:8 +0x1d
exit status 2"""
GO_ERRORS = """connection refused
main.connect
\t/app/main.go:12
main.main
\t/app/main.go:20"""
RUBY = """/app/send.rb:3:in `charge': undefined method `id' for nil:NilClass (NoMethodError)

    order.customer.id
                  ^^^
\tfrom /app/send.rb:10:in `<main>'"""
RUBY_OLD = """Traceback (most recent call last):
\t1: from /app/send.rb:10:in `<main>'
/app/send.rb:3:in `charge': no card (ArgumentError)"""
SIDEKIQ = """ArgumentError: no card
/app/send.rb:3:in `charge'
/app/send.rb:10:in 'Object#perform'"""
PHP = """PHP Fatal error:  Uncaught PDOException: SQLSTATE[23000]: Duplicate entry in /app/a.php:3
Stack trace:
#0 /app/a.php(7): save()
#1 {main}

Next RuntimeException: Cannot save order 4711 in /app/a.php:9
Stack trace:
#0 {main}
  thrown in /app/a.php on line 9"""
RUST = """thread 'main' panicked at src/main.rs:4:5:
index out of bounds: the len is 3 but the index is 5
note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace"""
ELIXIR = """** (RuntimeError) no card
    (shop 0.1.0) lib/shop.ex:3: Shop.charge/1"""
PYDANTIC = """1 validation error for Order
id
  Field required [type=missing, input_value={}, input_type=dict]
    For further information visit https://errors.pydantic.dev/2.7/v/missing"""


@pytest.mark.parametrize(
    ("error", "line"),
    [
        (PYTHON, "app.errors.PaymentFailed: order 4711 was not paid"),
        (
            SQLALCHEMY,
            'sqlalchemy.exc.IntegrityError: (psycopg2.errors.UniqueViolation) duplicate key violates "orders_pkey"',
        ),
        (GROUP, "TimeoutError: no answer from the shop"),
        (RICH, "ValueError: no card"),
        (NODE, "TypeError: Cannot read properties of undefined (reading 'id')"),
        (JAVA, JAVA_LINE),
        (DOTNET, "Unhandled exception. System.InvalidOperationException: Sequence contains no elements"),
        (GO, "panic: runtime error: index out of range [5] with length 3"),
        (GO_ERRORS, "connection refused"),
        (RUBY, "undefined method `id' for nil:NilClass (NoMethodError)"),
        (RUBY_OLD, "no card (ArgumentError)"),
        (SIDEKIQ, "ArgumentError: no card"),
        (PHP, "Next RuntimeException: Cannot save order 4711 in /app/a.php:9"),
        (RUST, "thread 'main' panicked at src/main.rs:4:5: index out of bounds: the len is 3 but the index is 5"),
        (ELIXIR, "** (RuntimeError) no card"),
        (PYDANTIC, "1 validation error for Order"),
        (f"{JAVA}\n" + "\tat com.acme.Deep.call(Deep.java:7)\n" * 500, JAVA_LINE),
        # The start of these texts was cut off.
        (f"…{PYTHON[-120:]}", "app.errors.PaymentFailed: order 4711 was not paid"),
        (f"…{JAVA[100:]}", "Caused by: java.sql.SQLException: Connection refused"),
        ("…and nothing else", "…and nothing else"),
    ],
)
def test_the_line_with_the_exception_is_found_in_any_stack_trace(error: str, line: str) -> None:
    """Languages print it above or below the frames, and messages may have several lines."""
    assert last_line(error) == line


@pytest.mark.parametrize(
    ("error", "line"),
    [
        ("", ""),
        (" \n\t\n", ""),
        ("no card", "no card"),
        ("exit code 1: reading 3 files\nreading a.csv\nno space left on device\n", "no space left on device"),
        ("fatal: unable to read the tree\nhint: fetch it first", "fatal: unable to read the tree"),
        ("AssertionError:\n\n  expected 3", "AssertionError: expected 3"),
        ("java.lang.StackOverflowError:\n\tat a.B.c(B.java:1)", "java.lang.StackOverflowError:"),
        ('Traceback (most recent call last):\n  File "a.py", line 3\n', 'File "a.py", line 3'),
        ("  the password needs\n  at least 8 characters", "at least 8 characters"),
        ("line\n" * 300 + "no card", "no card"),
        ("x" * 600, "x" * (LINE_CHARS_MAX - 1) + "…"),
    ],
)
def test_of_other_texts_it_is_the_line_that_reports_the_failure(error: str, line: str) -> None:
    """That is the last one, unless an earlier one names an error."""
    assert last_line(error) == line


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("order 4711 not found", "order # not found"),
        ("order ORD-4711 of tenant_7", "order ORD-# of tenant_#"),
        ("no job 123e4567-e89b-12d3-a456-426614174000", "no job #"),
        ("<Order object at 0x7f3a2c1b> and commit 9f2c1ab", "<Order object at #> and commit #"),
        ("customer cus_Nffrf9a7Bx, intent 3MtwBwLkdIwHu7ix28a3tqPa", "customer cus_#, intent #"),
        ("connection to 10.0.0.7:5432 refused at 2024-05-01 12:00:03,123", "connection to # refused at #"),
        ("no mail to anna.berg+shop@example.org", "no mail to #"),
        ("ids 3, 4 and -5 took 30000ms", "ids # and # took #"),
        ("unknown customer 'Müller GmbH' or \"New York\"", "unknown customer # or #"),
        ("bad order {'id': 4711, 'name': 'Anna'}", "bad order #"),
        ("GET https://shop.example/orders/17?token=abc&x=1", "GET https://shop.example/orders/#?#"),
    ],
)
def test_values_are_folded(line: str, expected: str) -> None:
    """Ids, numbers, quoted values and addresses become `#`."""
    assert folded(line) == expected


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("KeyError: 'card'", "KeyError: 'name'"),
        ("'NoneType' object has no attribute 'id'", "'NoneType' object has no attribute 'name'"),
        ("HTTP Error 404: see the log", "HTTP Error 503: see the log"),
        ("Request failed with status code 400", "Request failed with status code 502"),
        ("exit code 1", "exit code 137"),
        ('400: {"message": "no such card"}', '400: {"message": "card has expired"}'),
        ("can't find the user's card", "can't find the user's name"),
    ],
)
def test_different_errors_stay_apart(one: str, other: str) -> None:
    """Names of fields, status codes and messages say what went wrong."""
    assert folded(one) != folded(other)


def test_failures_belong_together_if_type_and_folded_line_are_the_same() -> None:
    """The frames of a stack trace do not matter."""
    one = failure_id("mail", PYTHON)

    assert one == failure_id("mail", "app.errors.PaymentFailed: order 12 was not paid")
    assert one != failure_id("sms", PYTHON)
    assert failure_id("mail", None) == failure_id("mail", "") != one
    assert len(one) == 16


@given(st.text("aZ09 \n\t.:'\"`{}@?=#|+-…é/(", max_size=200))
def test_any_text_has_a_line_and_a_group(error: str) -> None:
    """Only blank texts have no line."""
    line = last_line(error)

    assert len(line.splitlines()) <= 1
    assert line or not error.strip(" \n\t|")
    assert len(failure_id("mail", error)) == 16


@pytest.mark.parametrize(
    "error",
    [
        "httpx.HTTPStatusError: Client error '{status} ' for url 'https://{host}/orders/{order}'",
        "requests.exceptions.HTTPError: {status} Client Error: None for url: https://{host}/{order}",
        "aiohttp.ClientResponseError: {status}, message='', url='https://{host}'",
        "MaxRetryError: Pool(host='{host}'): order {order} with url: /{host} responded with {status}",
        "ClientError: An error occurred ({status}) when calling the HeadObject operation for order {order}",
        "ApiException: ({status})",
        "{status} Server Error: for url: https://{host}/{order}",
        "cannot ship rows[{order}] (caused by Refusal: {status} from the carrier)",
        "ApiError: {{'statusCode': {status}, 'order': {order}}}",
    ],
)
def test_http_statuses_make_errors_distinct_while_ids_and_addresses_do_not(error):
    def group(status, host, order):
        return failure_id("hook", error.format(status=status, host=host, order=order))

    assert group(404, "a.test", 404) == group(404, "b.test", 503) != group(429, "a.test", 404)
