# One node that keeps its jobs on disk: `docker compose up --build`, then use localhost:3000.
# CQUEUE_PORT=8080 docker compose up --build publishes another port.

services:
  node:
    image: ${CQUEUE_IMAGE:-cqueue:local}
    build: .
    environment:
      # The port below is published on this machine's loopback address only, so nobody is asked for a token. Before you
      # publish it elsewhere, mount a tokens file, set CQUEUE_TOKENS and take this away (docs/production/authentication.md).
      CQUEUE_INSECURE: "1"
    ports:
      - "127.0.0.1:${CQUEUE_PORT:-3000}:3000"
    volumes:
      - data:/var/lib/cqueue
    restart: unless-stopped
    # No init in front of it: `cqueue serve` is fit to be process 1. It stops on SIGTERM within 10 s, and it
    # buries processes whose parent was killed.
    stop_grace_period: 15s
    # The node writes to its volume, and to /tmp: the socket between its processes, their heartbeats.
    read_only: true
    tmpfs:
      - /tmp:mode=1777,size=64m
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true

volumes:
  data: {}
