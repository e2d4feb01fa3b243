# `make platforms` follows the guides for systemd and Kubernetes in emulated machines; see tests/README.md.

PLATFORMS := $(SDKS)/platforms
PLATFORMS_BUILD := tests/deploy/platforms/disk
PLATFORMS_PACKAGES := e2fsprogs mmdebstrap netcat-openbsd openssh-client openssl qemu-system-x86 qemu-utils

# The tests of a file share one guest.
platforms: platforms-disk ## follow the guides on real systemd and Kubernetes, in emulated machines; as root on Debian
	$(PYTEST) -v -n 2 --dist loadfile --tier platforms tests/deploy/platforms

platforms-disk: $(DEV) $(PLATFORMS)/kubernetes/.ready $(PLATFORMS)/debian/.ready ## build the disk of the emulated machines
	$(WITH_ENGINE) $(PLATFORMS_BUILD)/images.sh $(PLATFORMS) $(VERSION)
	$(PLATFORMS_BUILD)/disk.sh $(PLATFORMS)

platforms-programs: ## install QEMU and the other programs for `make platforms`
	@[ -n "$(IS_ROOT)" ] && [ $$(uname -m) = x86_64 ] || { echo "make platforms needs root on an x86-64 machine" >&2; exit 1; }
	@dpkg -s $(PLATFORMS_PACKAGES) >/dev/null 2>&1 \
		|| { $(APT) update; $(APT) install -y --no-install-recommends $(PLATFORMS_PACKAGES); }

$(PLATFORMS)/kubernetes/.ready: | platforms-programs
	@command -v micromamba >/dev/null || { echo "make platforms needs micromamba, to install Kubernetes" >&2; exit 1; }
	micromamba create -y -q -p $(abspath $(@D)) -c conda-forge --override-channels kubernetes=1.34 etcd
	@touch $@

$(PLATFORMS)/debian/.ready: $(PLATFORMS_BUILD)/debian.sh | platforms-programs
	$< $(@D)
	@touch $@
