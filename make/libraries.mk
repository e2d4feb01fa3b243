# The tiers with the lowest and the newest versions of libraries; docs/reference/libraries.md lists the lowest.

# The tests with the most contact with libraries per second. Each tier may take 80 seconds of processor time.
LIBRARY_TESTS := $(patsubst %,tests/%.py,cli/test_commands cli/producers/test_file_formats client/test_otel client/transport/test_streams \
	client/values/test_model_classes server/node/test_tls server/node/test_cron tasks/test_libraries tasks/test_signatures tasks/test_aliases \
	server/web/auth/test_jwt server/web/http/test_http server/web/stream/test_session worker/steps/test_anyio \
	worker/steps/test_open_writes worker/steps/test_step_errors compatibility/libraries/test_nodes) \
	'tests/compatibility/libraries/test_django.py::test_the_tests_of_the_project_pass[django]'
LOWEST_TESTS := $(patsubst %,tests/compatibility/libraries/test_%_versions.py,lowest old)
# Libraries put their own words into some messages.
LIBRARY_PYTEST = -m pytest --durations=15 -o cache_dir=.pytest_cache/$@ --any-wording -m 'not (slow or long or realtime)'

lowest: $(addprefix $(SDKS)/,lowest/.whole lowest-client/.ready lowest-below/.ready) postgresql ## tests with the lowest version of each library, on Python 3.14
	exec $(SDKS)/lowest/bin/python $(LIBRARY_PYTEST) $(LIBRARY_TESTS) $(LOWEST_TESTS)

newest: $(SDKS)/newest/.whole postgresql ## tests with the newest version of each library, on the newest Python
	exec $(SDKS)/newest/bin/python $(LIBRARY_PYTEST) $(LIBRARY_TESTS)

newest-python: $(SDKS)/newest-python/.whole ## the tests of tasks and workers on the newest Python, with the pinned libraries
	exec $(<D)/bin/pytest -o cache_dir=.pytest_cache/$@ -q -n 4 --dist worksteal --tier quick --tier processes tests/tasks tests/worker

# $(call python_at,VERSION,PROGRAMS): the first of these programs that runs and has this version, or else uv's choice.
python_at = $$(for python in $(2); do \
	"$$python" --version 2>/dev/null | grep -qF ' $(1).' && echo "$$python" && break; done | grep . || echo $(1))
$(SDKS)/lowest/.ready $(SDKS)/lowest-client/.ready $(SDKS)/lowest-below/.ready: SDK_PYTHON = \
	$(call python_at,3.14,$(BIN)/python python3.14)
$(SDKS)/newest/.ready $(SDKS)/newest-python/.ready $(SDKS)/libraries-newest/.ready: SDK_PYTHON = \
	$(call python_at,$(NEWEST),python$(NEWEST) $(SDKS)/python/*/bin/python$(NEWEST))
$(SDKS)/newest/.ready: $(SDKS)/python/.ready
$(SDKS)/newest-python/.ready: requirements/dev.txt $(SDKS)/python/.ready
	$(environment_from_pins)
$(SDKS)/libraries-newest/.ready: requirements/libraries.txt $(SDKS)/python/.ready
	$(environment_from_pins)

# Installs all of cqueue, with its command and its plugin for pytest. The modules stay in this folder.
$(SDKS)/%/.whole: $(SDKS)/%/.ready
	@$(BIN)/python -B -m hatchling build -t wheel:editable -d $(@D)/dist >/dev/null 2>&1
	@$(BIN)/uv pip install -q --python $(@D)/bin/python --no-deps --reinstall $(@D)/dist/*.whl
	@touch $@

lock: lock-libraries

# $(call bounds_of,NAMES) prints the requirements for these optional libraries.
bounds_of = $(BIN)/python -c 'import sys; from cqueue.client.extras import LOWEST_VERSIONS as lowest; \
	print(*(f"{name}>={lowest[name]}" for name in sys.argv[1:]), sep="\n")' $(1)
# Without --upgrade, uv would keep the pins that a file has.
LOCK_ANEW := $(LOCK) --upgrade --no-annotate
# The extra `pydantic-ai` excludes the lowest pydantic, so agents have environments of their own.
EXTRAS := $(addprefix --extra=,stream cli encryption relay otel)
OF_PROGRAMS := anyio asgiref Django pydantic sentry-sdk SQLAlchemy

# The tests need a newer pytest than cqueue does, so the lowest pytest is in the environment of the client.
# `make celery` has the lowest Celery.
lock-libraries: $(DEV) ## a step of `make lock`: pin the lowest and the newest versions of libraries
	$(call bounds_of,$(OF_PROGRAMS) django-tasks) | $(LOCK_ANEW) --resolution lowest-direct \
		pyproject.toml $(EXTRAS) requirements/lowest.in - -o requirements/lowest.txt
	$(call bounds_of,pytest) | $(LOCK_ANEW) --resolution lowest-direct \
		packages/client/pyproject.toml - -o requirements/lowest-client.txt
	$(LOCK) --no-annotate --no-deps requirements/lowest-below.in -o requirements/lowest-below.txt
	$(call bounds_of,$(OF_PROGRAMS)) | $(subst 3.14,$(NEWEST),$(LOCK_ANEW)) \
		pyproject.toml $(EXTRAS) requirements/lowest.in - -o requirements/newest.txt
	$(LOCK_ANEW) requirements/agents.in requirements/run.txt -o requirements/agents.txt
	$(call bounds_of,pydantic-ai-slim) | sed 's/>=/[openai,mcp]==/' | $(LOCK_ANEW) \
		requirements/agents-lowest.in requirements/run.txt - -o requirements/agents-lowest.txt
