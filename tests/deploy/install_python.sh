#!/usr/bin/env bash
# Installs Python into /opt/python of a Debian 12, whose own Python is too old: install_python.sh ROOT VERSION
set -euo pipefail

prefix=$(realpath "$1")/opt/python
micromamba create -y -q --always-copy -p "$prefix" --relocate-prefix /opt/python -c conda-forge --override-channels \
    "python=$2" pip
ln -s /opt/python/bin/{python,python3} "$1/usr/local/bin"
