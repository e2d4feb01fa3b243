"""`GET /stream`: a WebSocket over which one client can produce and consume jobs."""
