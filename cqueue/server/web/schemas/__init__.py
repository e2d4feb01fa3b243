"""JSON of the HTTP API: requests become operations, and results become responses.

These structs refuse unknown fields. They convert seconds to the milliseconds of operations, and times to milliseconds
since 1970. Payloads and results keep the bytes that the client sent. `web.descriptions` explains their fields.
"""
