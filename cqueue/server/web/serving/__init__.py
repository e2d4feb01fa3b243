"""The HTTP server: reads requests from connections, passes each through `front` to a handler, and writes the answer."""
