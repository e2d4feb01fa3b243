"""The values that a task gets from its steps."""

from cqueue import App, context


def test_changing_a_replayed_result_leaves_the_steps_of_the_job_as_they_are(q):
    app = App()

    @app.task
    def pack():
        cart = context().step("load", lambda: {"items": [1]})
        cart["items"].append(2)
        context().wait_for("go")
        return [cart, context().job.steps[0].value]

    call = pack.enqueue()
    q.run_due(app)
    q.answer(call.id, "go", 1)
    q.run_due(app)
    assert q.get(call.id).result == [{"items": [1, 2]}, {"items": [1]}]
