#!/usr/bin/env bash
# Sees to it that the other queues are there, and their client libraries for Python. With micromamba, queues of
# which conda-forge has a newer version come from there, the others from Debian. What cannot be had is skipped by the
# benchmark.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly newest=(postgresql rabbitmq-server redis-server)
packages=(beanstalkd etcd-server)
readonly install_s=600
readonly policy=/usr/sbin/policy-rc.d

.venv/bin/python -m pip install -q --disable-pip-version-check --group bench ||
    echo "install.sh: the client libraries cannot be installed" >&2
.venv/bin/python -m pip install -q --disable-pip-version-check --upgrade --target .sdks/task-queues --group task-queues ||
    echo "install.sh: the other task queues cannot be installed" >&2

[ -d .sdks/peers/bin ] ||
    micromamba create -y -q -p "$PWD/.sdks/peers" -c conda-forge --override-channels "${newest[@]}" >/dev/null 2>&1 ||
    packages+=("${newest[@]}")

# Debian's stable release has an old NATS, so unpack the package of the unstable one. The system's lists stay as they are.
unpack_current_nats() (
    place=$PWD/.sdks/nats
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    own=(-qq -o "Dir::Etc::SourceList=$place/sid.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$place/lists" -o "Dir::Cache=$place")
    rm -rf "$place" && mkdir -p "$place/lists/partial" && cd "$place" &&
        echo "deb $mirror sid main" >sid.list &&
        apt-get "${own[@]}" update && apt-get "${own[@]}" download nats-server &&
        dpkg -x nats-server_*.deb . && install -D usr/sbin/nats-server ../peers/bin/nats-server
)
[ -x .sdks/peers/bin/nats-server ] || unpack_current_nats || packages+=(nats-server)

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
