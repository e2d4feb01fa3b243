"""Any node shows the results of the jobs of any cluster."""

from cqueue import App
from tests.server.web.clusters.two_clusters import Two


def test_an_app_reads_the_results_of_both_clusters(subprocesses, tmp_path, ports, cleanup):
    two = Two(tmp_path, ports).started(cleanup)
    app = App(two.north.url)
    echo = app.task(name="echo")(lambda: None)
    queues = ["south-a", "north-a"] * 2
    handles = [echo.using(queue=queue).enqueue() for queue in queues]
    for queue in queues:
        app.client.conclude(app.client.dequeue(queue=queue), result=queue)
    assert app.results(handles) == queues
    south_ids = [handle.id for handle in handles[::2]]
    page = two.north.ask("POST", "/jobs/results", {"ids": south_ids}).body
    assert [job["id"] for job in page["concluded"]] == south_ids
    mixed = two.north.ask("POST", "/jobs/results", {"ids": [handle.id for handle in handles]}).body
    assert mixed["code"] == "several_clusters"
