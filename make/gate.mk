# The phases of .ci/run, the check before a release, and the search for what the gate misses.
# The marks of a test say where it runs; see tests/README.md.

.PHONY: gate-in-process gate-nodes gate-clusters gate-environments gate-programs simulations release-check mutants

# This phase follows `make test`. Its tests use the processors while the downloads for the later phases wait.
gate-in-process: $(DEV)
	@$(MAKE) --no-print-directory --output-sync -j 3 gate-programs simulations core types lint-javascript docs gate-environments

simulations: $(DEV)
	exec $(PYTEST) -q -n 2 --dist worksteal --phase in-process --tier slow --tier long $(call files_with,slow|hypothesis|long)

gate-programs: $(DEV) postgresql pgbouncer
	tests/web/ui/chromium.sh
	$(WITH_ENGINE) true

gate-environments: $(DEV) javascript-build $(patsubst %,$(SDKS)/%/.ready,django sqs sqs-query node_modules) \
	$(SDKS)/celery-$(lastword $(CELERY_VERSIONS))/.client

gate-nodes: gate-environments postgresql pgbouncer
	$(PYTEST) -q -n 4 --dist worksteal --phase nodes tests

gate-clusters: $(DEV)
	@$(if $(IS_ROOT),,echo 'the tests that need root are left out; `sudo make root` runs them')
	exec $(WITH_ENGINE) $(PYTEST) -q -n 2 --dist worksteal --phase clusters $(if $(IS_ROOT),,-m 'not root') tests

RELEASE_TIERS := long root docker processes browser probe javascript test-package celery frameworks sqs relay realtime

release-check: environments ## all that .ci/run leaves out, one tier after another; as root
	$(MAKE) --no-print-directory -k -j 1 CI=true PHASE=release audit lowest newest newest-python $(RELEASE_TIERS)

BUGS ?= 50
BUGS_IN ?= $(addprefix cqueue/,archive raft replica worker)

mutants: gate-programs ## plant bugs in a clone of the last commit, and list those that the gate misses: BUGS=50 BUGS_IN=cqueue/raft
	rm -rf $(SDKS)/mutants
	git clone -q . $(SDKS)/mutants
	$(MAKE) -C $(SDKS)/mutants gate-environments
	cd $(SDKS)/mutants && exec $(BIN)/python -u -m tools.mutants $(or $(SEED),$(NIGHT)) $(BUGS) $(BUGS_IN)
