# The steps of a release; see docs/contributing/releasing.md.

# The last commit of the previous release. A clone may have no tags.
RELEASED := e96ba98a
HAS_NOTES = grep -q '^\#\# $(VERSION) ' CHANGELOG.md

changelog: $(DEV) ## put this version's notes in front of those in CHANGELOG.md, unless it has them
	@if $(HAS_NOTES); then echo "CHANGELOG.md has a section for $(VERSION) already, which stays as it is"; exit; fi; \
	notes=$$($(BIN)/git-cliff $(RELEASED)..HEAD --tag $(VERSION) | sed '/./,$$!d') && test -n "$$notes" || exit; \
	top=$$(sed '/^## /,$$d' CHANGELOG.md); earlier=$$(sed -n '/^## /,$$p' CHANGELOG.md); \
	printf '%s\n\n%s\n\n%s\n' "$$top" "$$notes" "$$earlier" >CHANGELOG.md

check-tag: ## fail unless TAG is this version
	@test "$(TAG)" = "v$(VERSION)" || { echo "the tag is $(TAG), and cqueue/__init__.py says $(VERSION)" >&2; exit 1; }

check-figures: ## before a release: list the benchmark runs of other versions, and fail if this version has none
	@$(PYTHON) -m benchmarks.reports.versions $(VERSION)

package: $(DEV) check-tag ## build cqueue-server and cqueue-client in dist/
	rm -rf dist
	$(BIN)/uv build -q --build-constraint requirements/build.txt --require-hashes --out-dir dist packages/client
	$(BIN)/uv build -q --build-constraint requirements/build.txt --require-hashes --out-dir dist packages/server

# Each file stays in one process, because each process would install the environments that the tests of a file share.
test-package: export DIST = dist
test-package: package $(SDKS)/python/.ready ## install them as users do, and follow the first guides
	$(PYTEST) -n 2 --dist loadfile --tier package tests/packages

image: check-tag ## build the image for this machine
	docker build -t $(IMAGE):$(VERSION) $(LABELS) .

check-image: ## fail unless IMAGE names a registry
	@case "$(IMAGE)" in */*) ;; *) echo "name the registry: IMAGE=registry/name" >&2; exit 1;; esac

login: check-image ## log in to the registry of IMAGE, with the password on standard input
	@docker login $(firstword $(subst /, ,$(IMAGE))) --username "$(REGISTRY_USER)" --password-stdin

# The container of BuildKit brings its own emulators, so the machine needs none for the other architecture.
push-image: check-image check-tag ## build the image for amd64 and arm64 with its provenance and parts list, and put it into the registry
	docker buildx inspect cqueue >/dev/null 2>&1 || docker buildx create --name cqueue --driver docker-container
	docker buildx build --builder cqueue --platform linux/amd64,linux/arm64 --push --provenance mode=max --sbom true \
		-t $(IMAGE):$(VERSION) -t $(IMAGE):latest $(LABELS) .

github-release: check-tag ## create the release on GitHub, with this version's notes
	@$(HAS_NOTES) || { echo "CHANGELOG.md has no section for $(VERSION): run make changelog" >&2; exit 1; }
	awk '/^## / { is_wanted = $$2 == "$(VERSION)" } is_wanted' CHANGELOG.md \
		| sed 's|](docs/|]($(SOURCE:%=%/blob/$(TAG)/)docs/|g' \
		| gh release create "$(TAG)" --verify-tag --title "$(TAG)" --notes-file -
