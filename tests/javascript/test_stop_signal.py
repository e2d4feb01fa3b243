"""The signal of a context notices whether its abort has reached any code. This depends on internals of Node.js."""

import pytest

pytestmark = pytest.mark.javascript


@pytest.mark.parametrize(
    ("before", "after", "is_reached"),
    [
        ("", "", False),
        ("signal.throwIfAborted()", "", False),
        ("await pause(1, null, { signal })", "", False),
        ("signal.addEventListener('abort', log)", "", True),
        ("AbortSignal.any([signal])", "", True),
        ("", "signal.aborted", True),
        ("", "AbortSignal.any([signal])", True),
    ],
)
def test_an_abort_reaches_only_code_that_still_uses_the_signal(run, before, after, is_reached):
    assert run(f"""
        import {{ StopSignal }} from "./node_modules/cqueue-client/dist/worker/handlers/stop-signal.js";
        const stop = new StopSignal();
        const {{ signal }} = stop;
        let isReached = false;
        {before};
        stop.abort(new Error("stopped"), () => (isReached = true));
        {after};
        show(isReached);
    """) == [is_reached]
