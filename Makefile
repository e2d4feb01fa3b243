# Short targets; everything they need they make. `make help` lists them.
.DEFAULT_GOAL := help
# The first Python that is new enough: the `python3` that macOS ships is 3.9. This file also has to work with the make
# of macOS, which is GNU make 3.81, and with the sed and awk of BSD.
IS_NEW_ENOUGH := -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null
PYTHON ?= $(shell for python in python3 python3.14 python3.13 python3.12 python3.11; do \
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
# A line with quotes begins with `exec`, and one with variables with `env`: a shell would not pass on make's SIGTERM.
PYTEST = $(BIN)/pytest --durations=15 -o cache_dir=.pytest_cache/$@
# What `make test` leaves to other targets.
OTHER_TIERS := $(addprefix --ignore=tests/,docker browser sqs celery frameworks relay scenarios contract/test_probe.py \
	$(patsubst %,javascript/test_%.py,calls children package projects steps worker) \
	packages/test_installation.py packages/test_guides.py)
# $(call files_with,MARK): each process of pytest would take seconds to collect the tests of all other files.
files_with = $(shell grep -rlw --include='test_*.py' 'mark.$(1)' tests | sort)
# $(call types_on,SYSTEM) finds the names of the standard library that a system lacks. It reads only the modules that
# import a part of that library which differs between systems, and follows no other import: that saves most of the time.
types_on = $(BIN)/mypy --platform $(1) --cache-dir .mypy_cache/$(1) --config-file tests/systems/mypy.ini
DIFFERING := asyncio|ctypes|errno|fcntl|grp|mmap|msvcrt|multiprocessing|os|pty|pwd|resource|select|selectors|shutil|signal
DIFFERING := $(DIFFERING)|socket|ssl|stat|subprocess|sys|termios|threading|time|tty
USERS_OF_THE_SYSTEM := grep -rlE --include='*.py' '^ *(import|from) ($(DIFFERING))\b' cqueue
# What Windows never runs: a node, the commands for its files, and forks.
UNIX_ONLY := ^cqueue/(raft|replica|simulation|web)/|^cqueue/(processes|node/supervisor|testing|cli/(dev_cluster|simulate))\.py
UNIX_ONLY := $(UNIX_ONLY)|^cqueue/worker/(keeper_process|process_pool|supervisor)\.py|^cqueue/system/sessions\.py
SEEDS ?= 1-2000
SECONDS ?= 60
FUZZ ?= 100000
# The seeds of a night follow from the date, so each night has new ones, and NIGHT=20270131 repeats those of that day.
NIGHT ?= $(shell date -u +%Y%m%d)
NIGHT_SEEDS = $(NIGHT)0000-$(NIGHT)1999
# Targets that run side by side wait for each other's installations.
APT := $(shell [ $$(id -u) = 0 ] || echo sudo) apt-get -q -o DPkg::Lock::Timeout=600
NODES ?= 3
CHURN_SECONDS ?= 600
FENCING_SECONDS ?= 300
ENDURANCE_SECONDS ?= 300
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
CELERY_VERSIONS := 5.2 5.3 5.4 5.5 5.6 5.7
LOCK := $(BIN)/uv pip compile -q --universal --python-version 3.11 --generate-hashes --no-emit-index-url --no-header

# Tests and benchmarks start nodes by the hundreds. Each would compile all of its modules where the environment, as that of
# many containers, forbids to keep them compiled.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help venv run cluster test checks linux lint format types layers systems core properties unit realtime long contract manual probe simulate docker containers browser sqs celery celery-suite javascript javascript-build frameworks relay screenshots faults fuzz churn fencing endurance bench bench-peers bench-celery scale soak simulate-workers nightly audit lock changelog clean \
	docs docs-serve tools postgresql redis package test-package publish login image push-image github-release check-tag check-figures check-image

FIRST_TARGETS := run cluster venv test format docs-serve bench clean
# $(call described,NAME) prints the targets whose names match this pattern, with what stands behind their `##`.
described = grep -hE "^$(1):.*$(HASHES) " $(MAKEFILE_LIST) | awk -F ':.*$(HASHES) ' '{printf "  make %-16s %s\n", $$1, $$2}'
HASHES := \#\#

help:
	@echo "To begin with:"
	@for target in $(FIRST_TARGETS); do $(call described,$$target); done
	@echo; echo "Other targets:"
	@$(call described,[a-z-]+) | grep -v $(patsubst %,-e 'make % ',$(FIRST_TARGETS))

venv: $(READY) ## make .venv, with the command `cqueue` in it

run: $(READY) ## serve a queue on localhost:3000; PORT=4000 takes another port
	@exec $(BIN)/cqueue serve $(PORT:%=--port %)

cluster: $(READY) ## serve a three-node cluster on ports 3001 to 3003; PORT=4001 takes others
	@exec $(BIN)/cqueue dev $(PORT:%=--port %)

test: linux checks unit ## lint, types, layers and tests

linux:
	@[ $$(uname) = Linux ] || { echo "these tests need Linux; \`make systems\` runs those for macOS" >&2; exit 1; }

# Each of these uses one core, so two run at a time.
checks: $(DEV)
	@$(MAKE) --no-print-directory --output-sync -j 2 properties lint types layers core

lint: $(DEV)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

format: $(DEV) ## format the code and mend what ruff can mend
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

types: $(DEV)
	$(BIN)/mypy
	$(call types_on,darwin) $$($(USERS_OF_THE_SYSTEM))
	$(call types_on,win32) $$($(USERS_OF_THE_SYSTEM) | grep -Ev '$(UNIX_ONLY)')

# Without tests/conftest.py, whose guard needs Linux. There, `make unit` runs these tests with stand-ins.
systems: $(DEV) ## the tests for macOS, which run the README's program, a node, workers and commands
	$(PYTEST) --confcutdir tests/systems tests/systems

layers: $(DEV)
	$(BIN)/lint-imports

# Only fixed examples count for the coverage of the state machine: generated ones reach a rare line by luck.
core: $(DEV)
	exec $(PYTEST) -q -m "not hypothesis" --cov=cqueue.core --cov-report=term-missing:skip-covered --cov-fail-under=100 tests/core

# This one process also compiles the tests for `unit`, whose processes would each do that again.
properties: $(DEV)
	exec $(PYTEST) -q -m "hypothesis and not long" $(OTHER_TIERS) tests

unit: $(DEV)
	exec $(PYTEST) -n 6 --dist worksteal -m "not (hypothesis or long or realtime)" $(OTHER_TIERS) --ignore=tests/core tests

realtime: $(DEV) javascript-build ## tests that need a machine that keeps up with the clock, one at a time; run nothing beside them
	$(PYTEST) -m realtime $(call files_with,realtime)

long: $(DEV) postgresql javascript-build ## longer tests: the state machine against its model, hundreds of simulated faults, real clusters under faults, a moment of each benchmark
	$(PYTEST) -n 4 --dist worksteal -m long $(call files_with,long)

contract: $(DEV) ## write docs/openapi.json anew, and what is made from it
	$(BIN)/python -m tests.contract.write
	$(BIN)/python -m tests.javascript.types

manual: $(DEV) ## write anew what of docs/ is made from the code: commands, settings, errors, metrics
	$(BIN)/python -m tests.cli.manual
	$(BIN)/python -m tests.docs.reference

probe: $(DEV) ## ask a served node for a minute whether it keeps its contract
	$(PYTEST) -n 2 -m contract tests/contract

simulate: $(READY) ## run thousands of simulated clusters: SEEDS=1-2000 SECONDS=60 NODES=3
	$(BIN)/cqueue simulate --seed $(SEEDS) --seconds $(SECONDS) --nodes $(NODES)

simulate-workers: $(DEV) ## run simulated workers against the real state machine: SEEDS=1-2000
	$(BIN)/python -m tests.worker.simulation $(subst -, ,$(SEEDS))

nightly: $(DEV) ## what is too long for each change: new seeds of both simulators, `faults` and `soak`; takes hours
	$(MAKE) --no-print-directory -k -j 1 simulate simulate-workers faults soak SEEDS=$(NIGHT_SEEDS) SECONDS=20

docker: $(DEV) ## tests with a real Docker engine
	$(BIN)/python -m benchmarks.guard tests/docker/engine.sh $(MAKE) --no-print-directory containers

containers: $(DEV) # with the engine that answers
	$(PYTEST) -m docker tests/docker

browser: $(DEV) ## tests with pages in a real browser
	tests/browser/chromium.sh
	tests/browser/own_network.sh $(PYTEST) -n 2 --dist worksteal -m browser tests/browser

sqs: $(DEV) $(SDKS)/sqs/.ready $(SDKS)/sqs-query/.ready $(SDKS)/node_modules/.ready ## tests with the AWS SDKs and Celery, as clients of the SQS endpoint
	$(PYTEST) -m sqs tests/sqs

celery: $(DEV) $(foreach version,$(CELERY_VERSIONS),$(SDKS)/celery-$(version)/.client) ## tests of cqueue as the broker and backend of each version of Celery
	$(PYTEST) -n 2 --dist worksteal -m celery tests/celery

celery-suite: $(DEV) $(SDKS)/celery-suite/.client redis ## Celery's own integration tests, with Redis and with cqueue; as root, for half an hour
	$(BIN)/python -m tests.celery.suite

javascript: $(DEV) javascript-build $(SDKS)/javascript-projects/.ready ## build packages/javascript, and test it in projects and beside the Python client
	exec $(PYTEST) -n 2 -m "not realtime" tests/javascript tests/scenarios

TARBALL := $(SDKS)/javascript/cqueue-client-$(VERSION).tgz
javascript-build: $(TARBALL)

# `npm pack` builds packages/javascript/dist, as it does for users. The tests install this tarball.
$(TARBALL): $(SDKS)/javascript/.ready $(wildcard $(addprefix packages/javascript/,src/* *.json *.mjs *.md))
	env CQUEUE_NODE_MODULES=$(abspath $(@D))/node_modules npm pack --loglevel=error --pack-destination $(@D) ./packages/javascript

frameworks: $(DEV) $(SDKS)/django/.ready $(SDKS)/django-backport/.ready $(SDKS)/examples/.ready $(SDKS)/libraries/.ready $(SDKS)/pyright/.ready postgresql ## tests with Django and popular packages; type checks of all examples
	$(PYTEST) -m frameworks tests/frameworks

relay: $(DEV) $(SDKS)/django/.ready postgresql ## tests of `cqueue relay` with PostgreSQL, which it installs (Debian or Ubuntu)
	$(PYTEST) -n 2 -m relay tests/relay

screenshots: $(DEV) ## take the pictures of the page at /ui anew, into docs/images
	tests/browser/chromium.sh
	$(BIN)/python -m tests.browser.screenshots

bench: $(DEV) ## measure this machine; prints ratios, writes bench-results.json
	$(BIN)/python -m benchmarks.rates

bench-peers: $(DEV) $(SDKS)/sqs/.ready $(SDKS)/run/.ready ## measure cqueue beside other queues, which it installs (Debian); writes peers-results.json
	benchmarks/peers/install.sh
	$(BIN)/python -m benchmarks.peers
	$(BIN)/python -m benchmarks.task_queues
	$(BIN)/python -m benchmarks.cluster.slow_disks
	$(BIN)/python -m benchmarks.production
	$(BIN)/python -m benchmarks.production.steps

bench-celery: $(DEV) $(SDKS)/celery-suite/.client redis ## measure Celery with cqueue and with Redis as its broker; writes scale-results.json
	$(BIN)/python -m benchmarks.celery_broker

faults: $(DEV) ## real nodes under kill -9, SIGSTOP and cut links for a minute; as root, or without cut links
	env FAULTS_SECONDS=60 $(BIN)/pytest -s tests/cluster/test_history.py

fuzz: $(DEV) ## odd input on every port of real nodes, so many of each kind: FUZZ=100000
	env FUZZ=$(FUZZ) $(BIN)/pytest -s tests/fuzz

churn: $(DEV) ## consumers that hang up and are killed, and leaders that change, for ten minutes: CHURN_SECONDS=600
	env CHURN_SECONDS=$(CHURN_SECONDS) $(BIN)/pytest -s tests/cluster/test_churn.py

fencing: $(DEV) ## workers and nodes under kill -9, SIGSTOP and cut links, effects counted, for five minutes: FENCING_SECONDS=300
	env FENCING_SECONDS=$(FENCING_SECONDS) $(BIN)/pytest -s tests/cluster/test_fencing.py

endurance: $(DEV) ## workers that are killed, and handlers that hang, exit and block, for five minutes: ENDURANCE_SECONDS=300
	env ENDURANCE_SECONDS=$(ENDURANCE_SECONDS) $(BIN)/pytest -s tests/worker/test_endurance.py

scale: $(DEV) ## a million jobs, waiting consumers, failover, limits and the price of syncing; writes scale-results.json
	$(BIN)/python -m benchmarks.node.deep
	$(BIN)/python -m benchmarks.node.memory
	$(BIN)/python -m benchmarks.node.steps
	$(BIN)/python -m benchmarks.node.waiting
	$(BIN)/python -m benchmarks.node.auth
	$(BIN)/python -m benchmarks.node.scrape
	$(BIN)/python -m benchmarks.cluster.million
	$(BIN)/python -m benchmarks.cluster.failover
	$(BIN)/python -m benchmarks.cluster.fsync
	$(BIN)/python -m benchmarks.cluster.limits
	$(BIN)/python -m benchmarks.cluster.clusters
	$(BIN)/python -m benchmarks.features.push
	$(BIN)/python -m benchmarks.features.relay
	$(BIN)/python -m benchmarks.features.output
	$(BIN)/python -m benchmarks.features.batching

soak: $(DEV) ## three nodes under full load, whose leader is killed every ten minutes: SOAK_SECONDS=3600; writes scale-results.json
	$(BIN)/python -m benchmarks.cluster.soak --seconds $(SOAK_SECONDS)

audit: $(DEV) ## ask PyPI for known holes in pinned packages; STRICT=1 fails where it does not answer
	$(BIN)/python requirements/audit.py $(if $(STRICT),--strict)

lock: $(DEV) ## pin requirements/*.txt anew
	$(LOCK) pyproject.toml -o requirements/run.txt
	$(LOCK) requirements/build.in -o requirements/build.txt
	$(LOCK) pyproject.toml --group dev -c requirements/run.txt -o requirements/dev.txt
	$(LOCK) --group docs -c requirements/dev.txt -o requirements/docs.txt
	$(LOCK) requirements/sqs.in -o requirements/sqs.txt
	$(LOCK) requirements/sqs-query.in -o requirements/sqs-query.txt
	$(subst 3.11,3.12,$(LOCK)) requirements/django.in -c requirements/run.txt -o requirements/django.txt
	$(LOCK) requirements/django-backport.in -c requirements/run.txt -o requirements/django-backport.txt
	for name in $(CELERY_VERSIONS) suite; do \
		$(LOCK) requirements/celery-$$name.in -c requirements/run.txt -o requirements/celery-$$name.txt || exit; done
	$(LOCK) requirements/examples.in -c requirements/dev.txt -o requirements/examples.txt
	$(LOCK) requirements/libraries.in -c requirements/dev.txt -o requirements/libraries.txt

changelog: $(DEV) ## print the notes of the next release, made from the commits since the last tag
	@$(BIN)/git-cliff --unreleased --tag "$(TAG)" --strip header

docs: $(DOCS) ## build the documentation site into site/; a dead link fails it
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict --quiet

docs-serve: $(DOCS) ## serve the documentation on localhost:8000, anew with each change
	@exec $(BIN)/mkdocs serve

tools: ## install what some tests and the site ask for beside Python: Go, Graphviz, HAProxy, iproute2, jq, nginx, promtool (Debian or Ubuntu)
	$(APT) update
	$(APT) install -y --no-install-recommends graphviz haproxy iproute2 jq nginx prometheus python3-venv \
		$$(command -v go >/dev/null || echo golang-go)

postgresql:
	@ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 \
		|| { $(APT) update; $(APT) install -y --no-install-recommends postgresql; }

redis:
	@command -v redis-server >/dev/null || { $(APT) update; $(APT) install -y --no-install-recommends redis-server; }

check-tag:
	@test "$(TAG)" = "v$(VERSION)" || { echo "the tag is $(TAG), and cqueue/__init__.py says $(VERSION)" >&2; exit 1; }

check-figures: ## before a release: fail if a benchmark run in docs/ is from another version
	@$(PYTHON) -m benchmarks.reports.versions $(VERSION)

package: $(DEV) check-tag ## build cqueue-server and cqueue-client in dist/
	rm -rf dist
	$(BIN)/uv build -q --build-constraint requirements/build.txt --require-hashes --out-dir dist packages/client
	$(BIN)/uv build -q --build-constraint requirements/build.txt --require-hashes --out-dir dist packages/server

test-package: export DIST = dist
test-package: package $(SDKS)/python/.ready ## install them as users do, and follow the first guides
	$(PYTEST) -n 2 -m package tests/packages

publish: $(DEV) ## put dist/ on PyPI; in a workflow that PyPI trusts, without a password
	$(BIN)/uv publish --trusted-publishing automatic

image: check-tag ## build the image for this machine
	docker build -t $(IMAGE):$(VERSION) $(LABELS) .

check-image:
	@case "$(IMAGE)" in */*) ;; *) echo "name the registry: IMAGE=registry/name" >&2; exit 1;; esac

login: check-image
	@docker login $(firstword $(subst /, ,$(IMAGE))) --username "$(REGISTRY_USER)" --password-stdin

push-image: check-image check-tag ## build the image with its provenance and parts list, and put it into the registry
	docker buildx inspect cqueue >/dev/null 2>&1 || docker buildx create --name cqueue --driver docker-container
	docker buildx build --builder cqueue --push --provenance mode=max --sbom true \
		-t $(IMAGE):$(VERSION) -t $(IMAGE):latest $(LABELS) .

github-release: $(DEV) check-tag
	$(BIN)/git-cliff --latest --strip header | gh release create "$(TAG)" --verify-tag --title "$(TAG)" --notes-file -

clean: ## remove what the targets made
	rm -rf $(VENV) $(SDKS) build dist packages/javascript/dist site .mypy_cache .pytest_cache .ruff_cache .coverage*

$(READY): requirements/run.txt requirements/build.txt pyproject.toml
	@$(BIN)/python $(IS_NEW_ENOUGH) || $(PYTHON) $(IS_NEW_ENOUGH) || { echo "cqueue needs Python 3.11 or newer:" \
		"install it (on macOS: brew install python), or name it with PYTHON=/path/to/python" >&2; exit 1; }
	@echo "installing cqueue and its libraries into $(VENV); this may take some minutes ..."
	@# Debian's Python without python3-venv leaves an environment without pip behind.
	@{ $(BIN)/python $(IS_NEW_ENOUGH) && $(BIN)/python -m pip --version >/dev/null 2>&1; } || $(PYTHON) -m venv --clear $(VENV)
	@awk '/^uv==/ { found = 1 } found { print; if (!/\\$$/) exit }' requirements/dev.txt >$(VENV)/uv.txt
	@$(PIP) --require-hashes -r $(VENV)/uv.txt
	$(call install,--require-hashes -r requirements/build.txt)
	$(call install,--require-hashes -r requirements/run.txt)
	@# Up to version 0.3 its files were in these, whose removal later would take the new command with it.
	@$(BIN)/python -m pip uninstall -q -y --disable-pip-version-check cqueue cqueue-server 2>/dev/null
	$(call install,-e .)
	@touch $@

$(DOCS): requirements/docs.txt $(READY)
	$(call install,--require-hashes -r requirements/docs.txt)
	@touch $@

$(DEV): requirements/dev.txt $(READY)
	$(call install,--require-hashes -r requirements/dev.txt)
	@$(BIN)/python -m pip check -q --disable-pip-version-check
	@touch $@

# Environments of their own: these libraries want other versions of what cqueue uses, or of Python.
SDK_PYTHON = $(BIN)/python
$(SDKS)/django/.ready: SDK_PYTHON = $$(for python in $(BIN)/python python3.14 python3.13 python3.12 \
	$(wildcard $(HOME)/.pyenv/versions/3.1[2-9].*/bin/python); do \
	"$$python" -c 'import sys; sys.exit(sys.version_info < (3, 12))' 2>/dev/null && echo "$$python" && break; done | grep . || echo 3.12)
# Debian's Python, if there is one: it is optimized, as are those of most distributions and of Docker's images. One that
# pyenv builds is not, and takes up to a third more processor time.
$(SDKS)/run/.ready: SDK_PYTHON = $(firstword $(wildcard /usr/bin/python3) $(BIN)/python)
$(SDKS)/%/.ready: requirements/%.txt $(READY)
	@echo "setting up $(@D) ..."
	@$(BIN)/uv venv -q --clear --no-python-downloads --python $(SDK_PYTHON) $(@D)
	@$(BIN)/uv pip install -q --python $(@D)/bin/python --no-deps --require-hashes -r $< \
		|| $(BIN)/python -m pip --python $(@D)/bin/python install -q --no-deps --require-hashes -r $<
	@touch $@

# Celery finds cqueue through the entry points and the `.pth` file of an installed client. The modules stay in this folder.
.PRECIOUS: $(SDKS)/%/.ready
$(SDKS)/%/.client: $(SDKS)/%/.ready $(wildcard packages/client/*.*)
	@cd packages/client && $(abspath $(BIN))/python -B -m hatchling build -t wheel:editable -d $(abspath $(@D))/dist >/dev/null
	@$(BIN)/uv pip install -q --python $(@D)/bin/python --no-deps --reinstall $(@D)/dist/cqueue_client-$(VERSION)-*.whl
	@touch $@

# The newest Python that cqueue supports, where the machine has none: from conda-forge, or from where uv finds it.
NEWEST = $(shell sed -n 's/.*Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml | tail -1)
$(SDKS)/python/.ready: $(READY)
	@mkdir -p $(@D)
	@python$(NEWEST) --version >/dev/null 2>&1 \
		|| micromamba create -y -q -p $(@D)/conda -c conda-forge python=$(NEWEST) >/dev/null 2>&1 \
		|| $(BIN)/uv python install -q --install-dir $(@D) $(NEWEST)
	@touch $@

$(SDKS)/node_modules/.ready: tests/sqs/package-lock.json
	@for program in haproxy npm; do \
		command -v $$program >/dev/null || { $(APT) update; $(APT) install -y $$program; }; \
	done
	@mkdir -p $(SDKS)
	@cp tests/sqs/package.json $< $(SDKS)
	@npm ci --silent --prefix $(SDKS)
	@touch $@

$(SDKS)/pyright/.ready: tests/frameworks/package-lock.json
$(SDKS)/javascript/.ready: packages/javascript/package-lock.json
$(SDKS)/javascript-projects/.ready: tests/javascript/projects/package-lock.json
$(SDKS)/pyright/.ready $(SDKS)/javascript/.ready $(SDKS)/javascript-projects/.ready:
	@command -v npm >/dev/null || { $(APT) update; $(APT) install -y npm; }
	@mkdir -p $(@D)
	@cp $(<D)/package.json $< $(@D)
	@npm ci --silent --prefix $(@D)
	@touch $@
