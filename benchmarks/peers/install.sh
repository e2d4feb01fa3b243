#!/usr/bin/env bash
# Sees to it that the other queues are there, and their client libraries for Python. With micromamba, queues of
# which conda-forge has a newer version come from there, the others from Debian. What cannot be had is skipped by the
# benchmark.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly newest=(postgresql rabbitmq-server redis-server)
packages=(beanstalkd etcd-server nats-server)
readonly install_s=600
readonly policy=/usr/sbin/policy-rc.d

.venv/bin/python -m pip install -q --disable-pip-version-check --group bench ||
    echo "install.sh: the client libraries cannot be installed" >&2
.venv/bin/python -m pip install -q --disable-pip-version-check --upgrade --target .sdks/task-queues --group task-queues ||
    echo "install.sh: the other task queues cannot be installed" >&2

[ -d .sdks/peers/bin ] ||
    micromamba create -y -q -p .sdks/peers -c conda-forge --override-channels "${newest[@]}" >/dev/null 2>&1 ||
    packages+=("${newest[@]}")

missing=()
for package in "${packages[@]}"; do
    dpkg -s "$package" >/dev/null 2>&1 || missing+=("$package")
done
if [ ${#missing[@]} = 0 ]; then exit 0; fi
if [ ! -e /etc/debian_version ]; then
    echo "install.sh: only Debian's packages are installed by themselves; missing: ${missing[*]}" >&2
    exit 0
fi

as_root=()
[ "$(id -u)" = 0 ] || as_root=(sudo)
# The benchmark starts its own servers; those of the packages would only take their share of the machine.
if [ ! -e "$policy" ]; then
    printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" install -m 755 /dev/stdin "$policy"
    trap '"${as_root[@]}" rm -f "$policy"' EXIT
fi
"${as_root[@]}" timeout "$install_s" apt-get -q update || true
for package in "${missing[@]}"; do
    echo "install.sh: installing $package ..." >&2
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive timeout "$install_s" \
        apt-get -q -o DPkg::Lock::Timeout="$install_s" install -y --no-install-recommends "$package" >/dev/null ||
        echo "install.sh: $package cannot be installed" >&2
done
