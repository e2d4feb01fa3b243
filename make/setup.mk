# Installs what the targets need.

tools: ## install what some tests and the site ask for beside Python: Go, Graphviz, HAProxy, iproute2, jq, nftables, nginx, promtool, valgrind (Debian or Ubuntu)
	$(APT) update
	$(APT) install -y --no-install-recommends graphviz haproxy iproute2 jq nftables nginx prometheus valgrind \
		$$(command -v go >/dev/null || echo golang-go)

# What the tiers of `make release-check` would install by themselves.
ENVIRONMENTS := sqs sqs-query node_modules javascript-projects provider django django-backport examples libraries pyright \
	errors javascript-errors libraries-newest lowest-client lowest-below model generators typescript-generator agents agents-lowest
environments: $(DEV) postgresql pgbouncer redis javascript-build $(ENVIRONMENTS:%=$(SDKS)/%/.ready) ## install all that `make release-check` needs
environments: $(CELERY_VERSIONS:%=$(SDKS)/celery-%/.client) $(SDKS)/lowest/.whole $(SDKS)/newest/.whole $(SDKS)/newest-python/.whole

postgresql: $(SDKS)/postgresql/.ready ## install PostgreSQL

$(SDKS)/postgresql/.ready:
	@ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 \
		|| { $(APT) update; $(APT) install -y --no-install-recommends postgresql; }
	@mkdir -p $(@D)
	@touch $@

pgbouncer: ## install PgBouncer
	@[ -x /usr/sbin/pgbouncer ] || { $(APT) update; $(APT) install -y --no-install-recommends pgbouncer; }

http-clients: ## install Java, PHP and Ruby, whose HTTP clients are tested
	@{ command -v javac && command -v ruby && php -m | grep curl; } >/dev/null 2>&1 \
		|| { $(APT) update; $(APT) install -y --no-install-recommends default-jdk-headless php-cli php-curl ruby; }

redis: ## install Redis
	@command -v redis-server >/dev/null || { $(APT) update; $(APT) install -y --no-install-recommends redis-server; }

lock: $(DEV) ## pin requirements/*.txt anew
	$(LOCK) pyproject.toml -o requirements/run.txt
	$(LOCK) requirements/build.in -o requirements/build.txt
	$(LOCK) pyproject.toml --group dev -c requirements/run.txt -o requirements/dev.txt
	$(LOCK) --group docs -c requirements/dev.txt -o requirements/docs.txt
	$(LOCK) requirements/sqs.in -o requirements/sqs.txt
	$(LOCK) requirements/sqs-query.in -o requirements/sqs-query.txt
	$(LOCK) requirements/django.in -c requirements/run.txt -o requirements/django.txt
	$(LOCK) requirements/django-backport.in -c requirements/run.txt -o requirements/django-backport.txt
	@# kombu pins its own version of `packaging`, so these pins cannot follow run.txt.
	for name in $(CELERY_VERSIONS) suite; do \
		$(LOCK) requirements/celery-$$name.in -o requirements/celery-$$name.txt || exit; done
	$(LOCK) requirements/generators.in -o requirements/generators.txt
	$(LOCK) requirements/examples.in -c requirements/dev.txt -o requirements/examples.txt
	$(LOCK) requirements/libraries.in -c requirements/dev.txt -o requirements/libraries.txt
	$(LOCK) requirements/errors.in -c requirements/dev.txt -o requirements/errors.txt
	$(LOCK) requirements/model.in -c requirements/dev.txt -o requirements/model.txt

$(READY): requirements/run.txt requirements/build.txt pyproject.toml
	@$(BIN)/python $(IS_NEW_ENOUGH) || $(PYTHON) $(IS_NEW_ENOUGH) || { echo "cqueue needs Python 3.14 or newer:" \
		"install it (on macOS: brew install python), or name it with PYTHON=/path/to/python" >&2; exit 1; }
	@echo "installing cqueue and its libraries into $(VENV); this may take some minutes ..."
	@# Debian's Python without python3-venv leaves an environment without pip behind.
	@{ $(BIN)/python $(IS_NEW_ENOUGH) && $(BIN)/python -m pip --version >/dev/null 2>&1; } || $(PYTHON) -m venv --clear $(VENV)
	@awk '/^uv==/ { found = 1 } found { print; if (!/\\$$/) exit }' requirements/dev.txt >$(VENV)/uv.txt
	@$(PIP) --require-hashes -r $(VENV)/uv.txt
	$(call install,--require-hashes -r requirements/build.txt)
	$(call install,--require-hashes -r requirements/run.txt)
	@# Up to version 0.3 its files were in these, whose removal later would take the new command with it.
	@$(BIN)/uv pip uninstall -q --python $(BIN)/python cqueue cqueue-server
	$(call install,-e .)
	@touch $@

$(DOCS): requirements/docs.txt $(READY)
	$(call install,--require-hashes -r requirements/docs.txt)
	@touch $@

$(DEV): requirements/dev.txt $(READY)
	$(call install,--require-hashes -r requirements/dev.txt)
	@$(BIN)/uv pip check -q --python $(BIN)/python
	@touch $@

# Environments of their own: these libraries want other versions of what cqueue uses, or of Python.
SDK_PYTHON = $(BIN)/python
define environment_from_pins
@echo "setting up $(@D) ..."
@$(BIN)/uv venv -q --clear --no-python-downloads --python $(SDK_PYTHON) $(@D)
@$(BIN)/uv pip install -q --python $(@D)/bin/python --no-deps --require-hashes -r $< \
	|| $(BIN)/python -m pip --python $(@D)/bin/python install -q --no-deps --require-hashes -r $<
@touch $@
endef
$(SDKS)/%/.ready: requirements/%.txt $(READY)
	$(environment_from_pins)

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

need_node = @node -e 'process.exit(+(parseInt(process.versions.node) < 26))' \
	|| { echo "this target needs Node.js 26 or newer" >&2; exit 1; }

$(SDKS)/node_modules/.ready: tests/server/web/sqs/sdks/package-lock.json
	@command -v haproxy >/dev/null || { $(APT) update; $(APT) install -y haproxy; }
	$(need_node)
	@mkdir -p $(SDKS)
	@cp tests/server/web/sqs/sdks/package.json $< $(SDKS)
	@npm ci --silent --prefix $(SDKS)
	@touch $@

$(SDKS)/biome/.ready: tools/biome/package-lock.json
$(SDKS)/pyright/.ready: tests/compatibility/libraries/package-lock.json
$(SDKS)/javascript/.ready: packages/javascript/package-lock.json
$(SDKS)/javascript-projects/.ready: tests/javascript/projects/package-lock.json
$(SDKS)/javascript-errors/.ready: tests/compatibility/libraries/real_errors/package-lock.json
$(SDKS)/provider/.ready: tests/server/web/ui/provider/package-lock.json
$(SDKS)/typescript-generator/.ready: tests/compatibility/api/generators/package-lock.json
$(patsubst %,$(SDKS)/%/.ready,biome pyright javascript javascript-errors javascript-projects provider typescript-generator):
	$(need_node)
	@mkdir -p $(@D)
	@cp $(<D)/package.json $< $(@D)
	@npm ci --silent --prefix $(@D)
	@touch $@
