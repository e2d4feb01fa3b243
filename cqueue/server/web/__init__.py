"""The web processes: they accept HTTP requests, run operations on this node's replica, and keep no queue state.

A request comes down these layers. Each imports only from those below it.

serving               the sockets, the application, and what every request passes
ui stream sqs push    the web page, WebSockets, clients of Amazon SQS, deliveries to HTTP endpoints
routes                the HTTP API, one file per resource
replica clusters      the way to this node's replica, and to other clusters; these two import each other
schemas               requests to operations, and results to JSON
auth                  credentials, and what callers may do
http                  messages, errors and connections
"""
