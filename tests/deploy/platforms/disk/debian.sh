#!/usr/bin/env bash
# Installs Debian 12 for the guests into a folder, and starts none of its services: debian.sh FOLDER
set -euo pipefail

packages=(
    linux-image-cloud-amd64 zstd udev systemd-sysv systemd-container dbus openssh-server
    ca-certificates curl iproute2 procps
    containerd containernetworking-plugins iptables conntrack dnsmasq-base catatonit
)
rm -rf --one-file-system "$1"
mkdir -p "$1"
# With a mount namespace, an interrupted installation leaves nothing mounted.
# mmdebstrap needs free file descriptors below 10, so close those that `make -j` passes on.
unshare --mount mmdebstrap --variant=minbase --mode=root --include="${packages[*]}" \
    --aptopt='Acquire::Retries "5"' --dpkgopt=force-unsafe-io bookworm "$1" 3>&- 4>&- 5>&- 6>&-
tests/deploy/install_python.sh "$1" "$(cat .python-version)"
