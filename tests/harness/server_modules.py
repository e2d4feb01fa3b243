"""The modules that the fork server of `tests.harness.preloaded` imports once, for all of its forks."""

import encodings.idna  # noqa: F401
import gc

import gevent.monkey  # noqa: F401

import cqueue.cli.nodes.serve
import cqueue.server.node.supervisor
import cqueue.server.replica.event_loop
import cqueue.server.web.serving.gunicorn  # noqa: F401
import tests.harness.preloaded
import tests.server.web.serve  # noqa: F401

# Otherwise the first collection in each process of a node visits these objects, and so copies all of their pages.
gc.freeze()
