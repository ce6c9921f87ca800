# Each target installs what it needs into .venv, so the machine needs only make and the Python that
# .python-version names. Stamp files prevent repeated installations.

PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= python$(PYTHON_VERSION)
# The name has the version, so that a .venv of another Python is replaced.
VENV := .venv/bin/python$(PYTHON_VERSION)
BIN := .venv/bin
PIP = $(BIN)/python -m pip install --quiet --disable-pip-version-check
# Tests and checks use pinned versions, so that a new release of a library cannot change them.
PINS := .ci/constraints.txt
INSTALL = $(PIP) --constraint $(PINS)
ARGS ?=
# ARGS must not reach a nested make, such as the `make demo` that a test runs.
unexport ARGS
MAKEOVERRIDES =
# Without cached bytecode, each of the tests' many processes would compile licraft again.
unexport PYTHONDONTWRITEBYTECODE
# Three workers take the tests that mostly wait in real time. The others keep the processors busy.
WORKERS ?= -n 5

.PHONY: demo test test-gate test-compiled soak coverage check collect docs constraints bench
.PHONY: simulate simulate-engine model chaos wheels clean

demo: .venv/run.stamp
	@exec $(BIN)/licraft demo --simulate $(ARGS)

# The tiers of tests; CONTRIBUTING.rst explains them. The hash seed fixes the order of sets.
PYTEST = PYTHONHASHSEED=0 $(abspath $(BIN))/python -m pytest $(WORKERS)

# Every worker imports all that is collected, so paths select the tests. A path in ARGS replaces them.
QUICK_TESTS = $(if $(findstring tests/,$(ARGS)),,$(shell grep ^tests/ tests/quick.txt))
test: WORKERS = -n 3
test: .venv/test.stamp
	@$(PYTEST) -m "not (gate or mutant or soak)" $(QUICK_TESTS) $(ARGS)
	@echo "These were the quick tests. .ci/run adds most scenario and process tests, the C client,"
	@echo "the browser, the manual and upgrades. make soak adds new seeds, chaos runs and mutants."

# What .ci/run adds to `make check`, `make test` and `make test-compiled`. Property tests get more
# examples. Collecting the modules that only the compiled build runs would take each worker seconds.
IGNORE_COMPILED = $(addprefix --ignore=,$(shell grep -rsL 'mark\.plain' --include='test_*.py' $(COMPILED_TESTS)))
test-gate: .venv/dev.stamp .venv/bin/uv
	@HYPOTHESIS_PROFILE=ci $(PYTEST) $(IGNORE_COMPILED) \
	  -m "(hypothesis or not quick) and not (static or compiled or mutant or soak)" $(ARGS)

# The tests in virtual time, against the compiled modules of a wheel (see setup.py).
# The directories only save collection time: the marker, set in tests/conftest.py, selects the tests.
COMPILED_TESTS ?= tests/property tests/scenario tests/unit/api tests/unit/core tests/unit/server
# An `await` that mypyc 2.5 has compiled calls throw() with three arguments. Python attributes the
# warning to the nearest plain module, so only this build, and not a module's name, limits the filter.
MYPYC_WARNING := -W "ignore:the (type, exc, tb) signature of throw() is deprecated:DeprecationWarning"
test-compiled: WORKERS = -n 2
test-compiled: build/compiled.stamp
	@cd build/compiled && HYPOTHESIS_PROFILE=ci $(PYTEST) $(MYPYC_WARNING) \
	  -m "compiled and not soak" $(COMPILED_TESTS) $(ARGS)

# Everything that is too slow or too random for .ci/run; ARGS="chaos seeds" runs some parts.
soak: .venv/dev.stamp .venv/bin/uv
	@.ci/soak $(ARGS)

# Branch coverage of the tests of .ci/run, without the mutants.
coverage: .venv/dev.stamp .venv/bin/uv
	@rm -rf build/coverage
	@status=0; PYTHONHASHSEED=0 $(BIN)/coverage run -m pytest $(WORKERS) --timeout=900 \
	  -m "not (mutant or soak)" $(ARGS) || status=$$?; \
	  $(BIN)/coverage combine -q && $(BIN)/coverage html -q && $(BIN)/coverage report && exit $$status

BUILD_FILES := setup.py $(wildcard packaging/mypyc*)

build/compiled.stamp: .venv/dev.stamp $(BUILD_FILES) $(shell find licraft tests config -type f -not -name '*.pyc')
	@rm -rf build/compiled && mkdir -p build/compiled
	@tar c --exclude=__pycache__ $(filter-out build,$(wildcard *)) | tar x -C build/compiled
	@cd build/compiled && LICRAFT_COMPILE=1 $(CURDIR)/$(BIN)/python setup.py -q build_ext --inplace
	@cd build/compiled && $(CURDIR)/$(BIN)/python -c \
	  'from licraft.core.seats import ledger; assert ledger.__file__.endswith(".so"), "not compiled"'
	@touch $@

check: .venv/dev.stamp docs
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/python .ci/typecheck
	npx --yes @biomejs/biome@2.6.13 lint --error-on-warnings
	$(BIN)/python -m pytest -q -m static tests/architecture $(ARGS)

# Fill pytest's bytecode cache once. In a new checkout, every worker would compile all tests.
# Errors are left for the test run to report.
collect: .venv/dev.stamp
	@$(BIN)/python -m pytest --collect-only -qq $(IGNORE_COMPILED) >/dev/null || true

# Pin the newest versions that setup.cfg allows, and those of the archive's runtime.
constraints: .venv/dev.stamp .venv/bin/uv
	@$(BIN)/uv pip compile --quiet --upgrade --universal --python-version $(PYTHON_VERSION) --no-annotate \
	  --extra dev --extra docs --custom-compile-command "make constraints" -o $(PINS) setup.cfg
	@$(BIN)/python packaging/archive --update-pins

# The pages of docs/ as HTML, in build/docs: every warning is an error.
docs: .venv/docs.stamp
	@$(BIN)/sphinx-build -E -W --keep-going -q docs build/docs
	@echo "build/docs/index.html"

# licraft beside Redis and etcd, the cost of rules and proofs, and a working day: about 20 minutes.
# For other benchmarks: make bench QUESTIONS="sizing idle", or QUESTIONS=all. They measure the
# compiled build, which the packages contain.
QUESTIONS ?= comparison checkout_kinds working_day
all = $(basename $(notdir $(shell grep -ls __main__ benchmarks/*.py)))

bench: build/installed.stamp
	@set -e; for question in $(if $(filter all,$(QUESTIONS)),$(all),$(QUESTIONS)); do \
	  echo "== $$question"; PYTHONSAFEPATH=1 PYTHONPATH=build/installed:. \
	  $(BIN)/python -m benchmarks.$$question $(ARGS); done

build/installed.stamp: .venv/dev.stamp $(BUILD_FILES) $(shell find licraft -name '*.py')
	@echo "compiling licraft, which takes less than a minute" >&2
	@rm -rf build/installed build/lib*
	@$(PIP) --no-deps --target build/installed .
	@touch $@

# Whole pools under seeded faults, by default for ten minutes on all processors; for one seed:
# make simulate ARGS="--seeds 7 --trace".
simulate: .venv/dev.stamp
	@$(BIN)/python -m tests.simulation $(if $(ARGS),$(ARGS),--seeds 1:1000000 --minutes 10)

# The engine alone under seeded faults, by default 4,000 seeds: about 40 minutes on two cores.
simulate-engine: .venv/dev.stamp
	@$(BIN)/python -m tests.simulation.engine $(if $(ARGS),$(ARGS),--servers 3 --servers 5 --seeds 1:4001)

# Model-check the protocol with all rules, and then with each rule removed. Needs spin and gcc.
model: .venv/dev.stamp
	@$(BIN)/python -m tests.model $(ARGS)

# Real servers under crashes, pauses, partitions, full disks and clock jumps, for about 15 minutes.
# ARGS="--minutes 60 --seed 1" injects random faults for an hour, and writes a report to
# build/chaos, or to --out DIR. Needs Linux, root, iproute2, nftables and faketime.
chaos: .venv/dev.stamp
	@$(BIN)/python -m tests.chaos $(ARGS)

# Wheels of licraft and its dependencies, for machines without a package index. They match this
# machine and PYTHON's version; for other machines, see docs/operate/installation.rst.
WHEELS ?= build/wheels

wheels:
	@rm -rf build/lib clients/python/build $(WHEELS)/*.whl
	@$(PYTHON) -m venv --clear build/python
	@build/python/bin/python -m pip wheel --quiet --disable-pip-version-check \
	  --wheel-dir $(WHEELS) '.[ldap,notify]' $(wildcard ./clients/python)
	@rm -r build/python
	@echo "pip install --no-index --find-links $(WHEELS) licraft"

# licraft with its own Python, in dist/: docs/operate/installation.rst. Needs micromamba and gcc.
# make archive ARCH=aarch64 VENDOR_KEYS=vendor.pub
# make archive SYSTEM=windows builds a ZIP file.
.PHONY: archive deb rpm
SYSTEM = linux
ARCH = $(shell uname -m)

archive deb rpm: .venv/run.stamp .venv/bin/uv
	@$(BIN)/python packaging/archive --system $(SYSTEM) --arch $(ARCH) \
	  $(addprefix --vendor-key ,$(VENDOR_KEYS)) $(addprefix --,$(filter deb rpm,$@)) $(ARGS)

# The C client for all systems, in a package for each language: docs/sell/languages.rst.
.PHONY: packages upload-files conformance

packages: .venv/packages.stamp
	@$(BIN)/python packaging/languages $(ARGS)

# The files for PyPI and the other registries, in build/upload. It uploads nothing.
# See docs/internals/releasing.rst.
upload-files: .venv/packages.stamp .venv/bin/uv
	@$(BIN)/python packaging/languages --for-upload $(ARGS)

# Install each language's package in a new project, and test all the clients against one pool.
# `.ci/install soak` installs the tools of all languages.
conformance: .venv/dev.stamp .venv/packages.stamp
	@$(BIN)/python -m pytest -s -m soak tests/conformance $(ARGS)

# Every download of the current commit, with checksums, in dist/: docs/internals/releasing.rst.
.PHONY: release sbom

release: .venv/docs.stamp .venv/packages.stamp .venv/sbom.stamp .venv/bin/uv
	@packaging/release

# A CycloneDX bill of materials next to each of the downloads FILES: docs/sell/dependencies.rst.
sbom: .venv/sbom.stamp
	@$(BIN)/python packaging/archive/sbom.py $(FILES)

clean:
	rm -rf .venv build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(VENV):
	@$(PYTHON) -V 2>/dev/null | grep -qF "Python $(PYTHON_VERSION)." || { \
	  echo "licraft needs Python $(PYTHON_VERSION), and $(PYTHON) is missing or another version." \
	    "Install it from python.org, or with: uv python install $(PYTHON_VERSION)"; \
	  echo "If it is not in PATH, run: make PYTHON=/path/to/python$(PYTHON_VERSION)"; exit 2; } >&2
	@echo "setting up .venv" >&2
	@$(PYTHON) -m venv --clear .venv || { rm -rf .venv; echo "licraft needs Python's venv module" \
	  "(Debian: apt-get install python$(PYTHON_VERSION)-venv)" >&2; exit 2; }

.venv/bin/uv: .python-version | $(VENV)
	@$(PIP) uv==0.14.1

.venv/run.stamp: setup.cfg pyproject.toml $(PINS) | $(VENV)
	@echo "installing licraft into .venv" >&2
	@$(INSTALL) -e .
	@touch $@

.venv/docs.stamp: setup.cfg pyproject.toml $(PINS) | $(VENV)
	@echo "installing licraft and Sphinx into .venv" >&2
	@$(INSTALL) -e '.[docs]'
	@touch $@

.venv/sbom.stamp: setup.cfg pyproject.toml $(PINS) | $(VENV)
	@echo "installing licraft and the CycloneDX library into .venv" >&2
	@$(INSTALL) -e '.[sbom]'
	@touch $@

# The tests import few of the installed modules, so Python compiles them on demand. Unlike
# --no-compile, the variable also applies to the build tools that pip installs.
.venv/test.stamp: setup.cfg pyproject.toml $(PINS) | $(VENV)
	@echo "installing licraft and its test tools into .venv" >&2
	@PIP_COMPILE=0 $(INSTALL) -e '.[test]'
	@touch $@ .venv/run.stamp

.venv/dev.stamp: setup.cfg pyproject.toml $(PINS) | $(VENV)
	@echo "installing licraft and its development tools into .venv" >&2
	@$(INSTALL) -e '.[dev]'
	@touch $@ .venv/sbom.stamp .venv/test.stamp .venv/run.stamp

.venv/packages.stamp: setup.cfg pyproject.toml $(PINS) | $(VENV)
	@echo "installing licraft and Zig's compiler into .venv" >&2
	@$(INSTALL) -e '.[packages]'
	@touch $@
