#!/usr/bin/env bash
# Runs a command in a network of its own, where the user may create one: tests/server/web/ui/own_network.sh COMMAND...
#
# Chromium aborts all requests with ERR_NETWORK_CHANGED whenever an interface or an address of its network changes. The
# tests with containers or with cut links cause such changes, and a page that loads meanwhile stays empty.
set -euo pipefail

if ! unshare --net ip link set lo up 2>/dev/null; then exec "$@"; fi
# With nothing but the loopback interface, Chromium would tell the page that it is offline.
exec unshare --net bash -ec '
    ip link set lo up
    ip link add near type veth peer name far
    ip address add 198.18.0.1/24 dev near
    for end in near far; do ip link set "$end" addrgenmode none up; done
    exec "$@"' bash "$@"
