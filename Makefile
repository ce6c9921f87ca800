# Everything sets itself up in .venv: Python 3.11 or newer, its venv module and
# make are all that the machine needs. The stamps make the second time quick.

PYTHON ?= $(shell command -v python3.11 || command -v python3)
BIN := .venv/bin
INSTALL = $(BIN)/python -m pip install --quiet --disable-pip-version-check
ARGS ?=
QUICK ?= --quick
# They are for one command, and not for what that runs: tests run `make demo`.
unexport ARGS QUICK
MAKEOVERRIDES =
# The tests start many processes, each of which would have to compile licraft.
unexport PYTHONDONTWRITEBYTECODE
# Three run tests that take real time, which leave the processor to the others: they compute.
WORKERS ?= -n 5

.PHONY: demo test test-all test-compiled test-long test-tools check docs bench simulate simulate-engine model chaos wheels clean

demo: .venv/run.stamp
	@exec $(BIN)/licraft demo $(ARGS)

# The quick tests, and the slow ones of the parts that you have changed; test-all has all slow ones.
# LONG_S=300 adds what can be begun of the long tests in 300 seconds.
# ONCE=FILE leaves out what passed before with the same FILE, here or in `make test-compiled`.
options = $(WORKERS) $(if $(LONG_S),--long=$(LONG_S)) $(if $(ONCE),--once=$(abspath $(ONCE)))

test: .venv/dev.stamp
	@$(BIN)/python -m pytest $(options) $(QUICK) $(ARGS)

test-all: QUICK =
test-all: test

# The same with the modules compiled that setup.py names, as in a wheel: what takes no real time.
COMPILED_TESTS ?= tests/scenario tests/property tests/unit/api tests/unit/core tests/unit/server
test-compiled: WORKERS = -n 3
test-compiled: build/compiled.stamp
	@cd build/compiled && $(CURDIR)/$(BIN)/python -m pytest $(options) $(COMPILED_TESTS) $(ARGS)

build/compiled.stamp: .venv/dev.stamp setup.py $(shell find licraft tests config -type f -not -name '*.pyc')
	@rm -rf build/compiled && mkdir -p build/compiled
	@tar c --exclude=__pycache__ $(filter-out build,$(wildcard *)) | tar x -C build/compiled
	@cd build/compiled && LICRAFT_COMPILE=1 $(CURDIR)/$(BIN)/python setup.py -q build_ext --inplace
	@touch $@

# The long tests alone: sweeps of seeds, planted faults, pools in real time.
test-long: .venv/dev.stamp
	@$(BIN)/python -m pytest $(WORKERS) -m long $(ARGS)

# The tests that `make test` runs only after their files have changed. Commit tests/passed.json.
test-tools: .venv/dev.stamp
	@HYPOTHESIS_PROFILE=ci $(BIN)/python -m pytest $(WORKERS) --tools $(ARGS)

check: .venv/dev.stamp docs
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy licraft benchmarks
	$(BIN)/python -m pytest -q $(if $(ONCE),--once=$(abspath $(ONCE))) tests/architecture

# The pages of docs/ as HTML, in build/docs: every warning is an error.
docs: .venv/docs.stamp
	@$(BIN)/sphinx-build -E -W --keep-going -q docs build/docs
	@echo "build/docs/index.html"

# licraft beside other systems, in eight minutes: a page and its figures as JSON in build/bench.
# Every other benchmark answers a question, too: make bench QUESTIONS="http_stack idle", or
# QUESTIONS=all. Measured is licraft as its packages have it, compiled.
QUESTIONS ?= comparison
all = $(basename $(notdir $(shell grep -ls __main__ benchmarks/*.py)))

bench: build/installed.stamp
	@set -e; for question in $(if $(filter all,$(QUESTIONS)),$(all),$(QUESTIONS)); do \
	  echo "== $$question"; PYTHONSAFEPATH=1 PYTHONPATH=build/installed:. \
	  $(BIN)/python -m benchmarks.$$question $(ARGS); done

build/installed.stamp: .venv/dev.stamp setup.py $(shell find licraft -name '*.py')
	@echo "building licraft as its packages have it: two minutes" >&2
	@rm -rf build/installed build/lib*
	@$(INSTALL) --no-deps --target build/installed .
	@touch $@

# Whole pools under seeded faults, by default for ten minutes on all processors; for one seed:
# make simulate ARGS="--seeds 7 --trace".
simulate: .venv/dev.stamp
	@$(BIN)/python -m tests.simulation $(if $(ARGS),$(ARGS),--seeds 1:1000000 --minutes 10)

# The engine alone under seeded faults, by default 4,000 seeds: about 40 minutes on two cores.
simulate-engine: .venv/dev.stamp
	@$(BIN)/python -m tests.simulation.engine $(if $(ARGS),$(ARGS),--servers 3 --servers 5 --seeds 1:4001)

# The protocol, every state of it, with all rules and without each: needs spin and gcc.
model: .venv/dev.stamp
	@$(BIN)/python -m tests.model $(ARGS)

# Real servers that are killed, stopped, cut off, filled up and set to other times: scenarios for
# about 15 minutes. With ARGS="--minutes 60 --seed 1" it is an hour of everything at random, which
# leaves a page to read in build/chaos, or where --out DIR says. The cuts need Linux, root,
# iproute2 and nftables, the clocks Debian's package faketime.
chaos: .venv/dev.stamp
	@$(BIN)/python -m tests.chaos $(ARGS)

# licraft and all that it needs, for machines that reach no package index. The wheels are for
# PYTHON's version and this kind of machine; docs/packages.rst has those for others.
# Without --use-pep517 the pip of Debian 12 cannot build PySyncObj, which comes as source.
WHEELS ?= build/wheels

wheels:
	@rm -rf build/lib clients/python/build $(WHEELS)/*.whl
	@$(PYTHON) -m venv --clear build/python
	@build/python/bin/python -m pip wheel --quiet --disable-pip-version-check --use-pep517 \
	  --wheel-dir $(WHEELS) . $(wildcard ./clients/python)
	@rm -r build/python
	@echo "pip install --no-index --find-links $(WHEELS) licraft"

# The C client for five systems, in a package for each language: docs/languages.rst.
.PHONY: packages conformance conformance-tools

packages: .venv/packages.stamp
	@$(BIN)/python packaging/languages $(ARGS)

# Each package in a new project, and programs in all languages that this machine has against one pool.
conformance: .venv/dev.stamp .venv/packages.stamp
	@$(BIN)/python -m pytest -s -m long tests/conformance $(ARGS)

conformance-tools: .venv/packages.stamp
	@tests/conformance/install

clean:
	rm -rf .venv build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

.venv/bin/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
	  { echo "licraft needs Python 3.11 or newer: make PYTHON=/path/to/python3.11" >&2; exit 2; }
	@echo "setting up .venv" >&2
	@$(PYTHON) -m venv .venv || { rm -rf .venv; \
	  echo "licraft needs Python's venv module (Debian: apt-get install python3-venv)" >&2; exit 2; }

.venv/run.stamp: setup.cfg pyproject.toml | .venv/bin/python
	@echo "installing licraft into .venv" >&2
	@$(INSTALL) -e .
	@touch $@

.venv/docs.stamp: setup.cfg pyproject.toml | .venv/bin/python
	@echo "installing licraft and Sphinx into .venv" >&2
	@$(INSTALL) -e '.[docs]'
	@touch $@

.venv/dev.stamp: setup.cfg pyproject.toml | .venv/bin/python
	@echo "installing licraft and its development tools into .venv" >&2
	@$(INSTALL) -e '.[dev]'
	@touch $@ .venv/run.stamp

.venv/packages.stamp: setup.cfg pyproject.toml | .venv/bin/python
	@echo "installing licraft and Zig's compiler into .venv" >&2
	@$(INSTALL) -e '.[packages]'
	@touch $@
