# The variables of all targets, and `make help`.

# These files also have to work with the make of macOS, which is GNU make 3.81, and with the sed and awk of BSD.

# The first Python that is new enough: the `python3` that macOS ships is 3.9. That of .python-version comes first,
# because onnxruntime, which a guide and its test use, has no build for a later one.
IS_NEW_ENOUGH := -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null
PYTHON ?= $(shell for python in python3.14 python3 python3.15; do \
	$$python $(IS_NEW_ENOUGH) && echo $$python && exit; done; echo python3)
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
DEV := $(VENV)/.dev
# The pins are complete: a resolver beside them could only look for newer releases, and fails when it finds one.
PIP := $(BIN)/python -m pip install --disable-pip-version-check --no-deps
# $(call install,WHAT): uv takes seconds where pip takes minutes. pip does it where uv cannot: uv does not read pip's
# configuration, which may name another index.
define install
@$(BIN)/uv pip install --python $(BIN)/python --no-deps --no-build-isolation $(1) \
	|| $(PIP) --use-pep517 --no-build-isolation $(1)
endef
# `make celery PHASE=release` runs only those tests of a tier that belong to a phase.
PHASE :=
# A line with quotes begins with `exec`, and one with variables with `env`: a shell would not pass on make's SIGTERM.
PYTEST = $(BIN)/pytest --durations=15 -o cache_dir=.pytest_cache/$@ $(PHASE:%=--phase %)
# pytest rewrites all modules of a plugin that it finds by itself. For Hypothesis, that takes seconds in a fresh clone.
QUICK_PYTEST = $(PYTEST) -q --tier quick --disable-plugin-autoload \
	$(addprefix -p ,cqueue.pytest_plugin pytest_cov.plugin pytest_randomly pytest_timeout syrupy)
# These files have only tests of other tiers, and their libraries take seconds to import.
OTHER_TIERS = $(addprefix --ignore=,$(shell grep -rlE --include='test_*.py' \
	'^pytestmark = .*mark\.(agents|browser|celery|docker|frameworks|javascript|long|lowest|package|probe|relay|root|sqs)\b' tests))
NAMED_PARTS := tasks steps core raft web
QUICK_PARTS := $(addprefix quick-,$(NAMED_PARTS) others)
TESTS_OF_tasks := $(addprefix tests/,cli tasks)
TESTS_OF_steps := tests/worker/steps
TESTS_OF_core := tests/server/core
TESTS_OF_raft := $(addprefix tests/,server/raft server/replica simulation)
TESTS_OF_web := tests/server/web
TESTS_OF_others := $(addprefix --ignore=,$(foreach part,$(NAMED_PARTS),$(TESTS_OF_$(part)))) tests
# $(call files_with,WORDS): each process of pytest would take seconds to collect the tests of all other files.
files_with = $(shell grep -rlwE --include='test_*.py' '(mark\.|from )($(1))' tests | sort)
# $(call types_on,SYSTEM) finds the names of the standard library that a system lacks. It reads only the modules that
# import a part of that library which differs between systems, and follows no other import: that saves most of the time.
types_on = $(BIN)/mypy --platform $(1) --cache-dir .mypy_cache/$(1) --config-file tests/system/mypy.ini
DIFFERING := asyncio|ctypes|errno|fcntl|grp|mmap|msvcrt|multiprocessing|os|pty|pwd|resource|select|selectors|shutil|signal
DIFFERING := $(DIFFERING)|socket|ssl|stat|subprocess|sys|termios|threading|time|tty
USERS_OF_THE_SYSTEM := grep -rlE --include='*.py' '^ *(import|from) ($(DIFFERING))\b' cqueue
# What Windows never runs: a node, the commands for its files, and forks.
UNIX_ONLY := ^cqueue/server/(raft|replica|web)/|^cqueue/(forking|server/node/(log_output|memory|spool|supervisor)|server/embedded_node|cli/nodes/dev_cluster)\.py
UNIX_ONLY := $(UNIX_ONLY)|^cqueue/worker/(engine/keeper_process|processes/(child|dead_jobs|importing|pool|supervisor))\.py|^cqueue/system/sessions\.py
SEEDS ?= 1-2000
SECONDS ?= 60
SWARM_SECONDS ?= 60
FUZZ ?= 100000
# The seeds of a night follow from the date, so each night has new ones, and NIGHT=20270131 repeats those of that day.
NIGHT ?= $(shell date -u +%Y%m%d)
NIGHT_SEEDS = $(NIGHT)0000-$(NIGHT)1999
IS_ROOT := $(filter 0,$(shell id -u))
WITH_ENGINE := $(BIN)/python -m benchmarks.guard tests/deploy/containers/engine.sh
# Targets that run side by side wait for each other's installations.
APT := $(if $(IS_ROOT),,sudo) apt-get -q -o DPkg::Lock::Timeout=600
NODES ?= 3
RUN := history
SOAK_SECONDS ?= 3600
VERSION := $(shell sed -n 's/^__version__ = "\(.*\)"$$/\1/p' cqueue/__init__.py)
TAG ?= v$(VERSION)
# Where to push the image: IMAGE=registry/name. SOURCE: the URL of the repository, for its label.
IMAGE ?= cqueue
SOURCE ?=
LABELS = --build-arg VERSION=$(VERSION) --build-arg REVISION=$$(git rev-parse HEAD) \
	$(if $(SOURCE),--label org.opencontainers.image.source=$(SOURCE))
DOCS := $(VENV)/.docs
SDKS := .sdks
BIOME := $(SDKS)/biome/node_modules/.bin/biome check --error-on-warnings --no-errors-on-unmatched
CELERY_VERSIONS := 5.3 5.4 5.5 5.6 5.7
LOCK := $(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-header

# Tests and benchmarks start nodes by the hundreds. Each would compile all of its modules where the environment, as that of
# many containers, forbids to keep them compiled.
unexport PYTHONDONTWRITEBYTECODE

# Each target has a description behind `##`, and makes no file of its name.
HASHES := \#\#
MAKEFILES_OF_CQUEUE := Makefile $(wildcard make/*.mk)
.PHONY: $(QUICK_PARTS) $(shell sed -n 's/^\([a-z-]*\):.*$(HASHES) .*/\1/p' $(MAKEFILES_OF_CQUEUE))

# $(call described,NAME) prints the targets whose names match this pattern, with their descriptions.
described = grep -hE "^$(1):.*$(HASHES) " $(MAKEFILES_OF_CQUEUE) | awk -F ':.*$(HASHES) ' '{printf "  make %-18s %s\n", $$1, $$2}'
# $(call section,TITLE,TARGETS)
section = echo "$(1):"; for target in $(2); do $(call described,$$target); done; echo

help: ## list the main targets
	@$(call section,Use cqueue,run cluster venv bench docs-serve)
	@$(call section,Test a change,test test-all lint types simulate release-check)
	@$(call section,Write files anew,format snapshots timelines contract manual lock)
	@$(call section,Others,tools docs package clean help-all)

help-all: ## list all targets, also those for each tier of tests, for benchmarks and for a release
	@$(call described,[a-z-]+) | sort
