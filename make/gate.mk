# The phases of .ci/run, the check before a release, and the search for what the gate misses.
# The marks of a test say where it runs; see tests/README.md.

# This phase follows `make test`. Its checks use the processors while the downloads for the later phases wait.
gate-in-process: $(DEV) ## the first phase of .ci/run, after `make test`: types and docs
	@$(MAKE) --no-print-directory --output-sync -j 3 gate-programs types lint-javascript docs gate-environments

simulations: $(DEV) ## a step of `make gate-clusters`: the slow and long tests that need no other process
	exec nice $(PYTEST) -q -n 2 --dist worksteal --phase in-process --tier slow --tier long $(call files_with,slow|hypothesis|long)

gate-programs: $(DEV) postgresql pgbouncer redis ## install the programs that the gate needs
	tests/server/web/ui/chromium.sh
	$(WITH_ENGINE) true

gate-environments: $(SDKS)/celery-$(lastword $(CELERY_VERSIONS))/.client $(SDKS)/newest-python/.whole
gate-environments: $(DEV) javascript-build $(patsubst %,$(SDKS)/%/.ready,django examples libraries sqs sqs-query node_modules) ## install the libraries that the gate needs

gate-nodes: gate-environments postgresql pgbouncer redis ## the second phase of .ci/run: tests with single nodes
	$(PYTEST) -q -n 4 --dist worksteal --phase nodes tests

# Tests with clusters mostly wait. The simulations use the idle processors, at a lower priority so that no node is late.
gate-clusters: $(DEV) ## the third phase of .ci/run: tests with clusters, beside the simulations
	@$(MAKE) --no-print-directory --output-sync -j 2 cluster-tests simulations

cluster-tests: $(DEV) ## a step of `make gate-clusters`: the tests with clusters
	@$(if $(IS_ROOT),,echo 'the tests that need root are left out; `sudo make root` runs them')
	exec $(WITH_ENGINE) $(PYTEST) -q -n 3 --dist worksteal --phase clusters $(if $(IS_ROOT),,-m 'not root') tests

RELEASE_TIERS := long root docker processes browser probe javascript test-package celery frameworks agents sqs relay realtime

release-check: environments core ## all that .ci/run leaves out, one tier after another; as root
	$(MAKE) --no-print-directory -k -j 1 CI=true PHASE=release audit lowest newest newest-python $(RELEASE_TIERS)

BUGS ?= 50
BUGS_IN ?= $(addprefix cqueue/,server/archive server/raft server/replica worker)

mutants: gate-programs ## plant bugs in a clone of the last commit, and list those that the gate misses: BUGS=50 BUGS_IN=cqueue/server/raft
	rm -rf $(SDKS)/mutants
	git clone -q . $(SDKS)/mutants
	$(MAKE) -C $(SDKS)/mutants gate-environments
	cd $(SDKS)/mutants && exec $(BIN)/python -u -m tools.mutants $(or $(SEED),$(NIGHT)) $(BUGS) $(BUGS_IN)
