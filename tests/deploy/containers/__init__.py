"""Tests the image and the compose files with a Docker engine. `make docker` runs them all, engine.sh any command."""
