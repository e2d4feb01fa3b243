"""Routes of the limit keys and fairness keys of a queue. docs/reference/api/limits.md is their contract."""

from typing import Final

from cqueue.server.core.types.operations import KeyChange, SetQueue
from cqueue.server.core.types.queries import ListKeys
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, change_spec, read_spec, route
from cqueue.server.web.schemas import fields, keys, parameters, queues

_OVERRIDE: Final = ResponseSpec("what is set for the key", (keys.KeyOverrideAnswer,))
_CODES: Final = ("too_many_queues", "too_many_limits", "not_found")
LIST_KEYS: Final = read_spec(ResponseSpec("the keys", (keys.KeysAnswer,)), "queue_not_found", "not_found")
PAUSE_KEY: Final = change_spec(_OVERRIDE, *_CODES, bodies=(keys.KeyBody,))
LIMIT_KEY: Final = change_spec(_OVERRIDE, *_CODES, bodies=(keys.KeyLimitsBody,))


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes of keys to `app`."""

    def apply(environ: Environ, name: str, change: KeyChange) -> Answer:
        fields.check_key(change.limit_key, "/limit_key")
        state, index = replica.operate(environ, queues.decode_queue, SetQueue(_checked(name), key_change=change))
        return Answer(200, keys.override_json(state, change.limit_key), index)

    @route(app, "GET /queues/<name>/keys", LIST_KEYS)
    def list_keys(environ: Environ, name: str) -> Answer:
        """Lists the busiest limit keys and fairness keys of a queue."""
        found, index = replica.query(environ, keys.decode_keys, ListKeys(_checked(name)))
        return Answer(200, keys.keys_json(found), index)

    @route(app, "POST /queues/<name>/keys/pause", PAUSE_KEY)
    def pause_key(environ: Environ, name: str) -> Answer:
        """Pauses one limit key: the queue delivers none of its jobs."""
        body = replica.decode_body(environ, keys.KeyBody)
        return apply(environ, name, KeyChange(body.limit_key, paused=True))

    @route(app, "POST /queues/<name>/keys/resume", PAUSE_KEY)
    def resume_key(environ: Environ, name: str) -> Answer:
        """Resumes one limit key."""
        body = replica.decode_body(environ, keys.KeyBody)
        return apply(environ, name, KeyChange(body.limit_key, paused=False))

    @route(app, "POST /queues/<name>/keys/limit", LIMIT_KEY)
    def set_key_limits(environ: Environ, name: str) -> Answer:
        """Replaces the limits of one limit key."""
        body = replica.decode_body(environ, keys.KeyLimitsBody)
        return apply(environ, name, KeyChange(body.limit_key, limits=keys.limits_of(body)))


def _checked(name: str) -> str:
    return parameters.queue_name(name, "the queue's name in the path")
