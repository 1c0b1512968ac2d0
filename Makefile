# Every target sets up what it needs. `make help` lists them.

VENV ?= .venv
PY := $(VENV)/bin/python
READY := $(VENV)/.ready
RUNS := $(VENV)/.runs
PROGRAMS := $(VENV)/programs/.ready
GENERATOR := $(VENV)/generator/.ready
NATIVE := $(VENV)/.native
SECONDS ?= 60
MODEL ?= default
SEEDS ?= 1000
FIRST ?= 0
MINUTES ?= 5
JOBS ?= 2
WORKERS ?= 4
TOGETHER = -n $(WORKERS) --dist loadscope
SOURCES := flurm protocol actors supervisors
CHECKED := $(SOURCES) tests bench specs $(wildcard *.py)

.DEFAULT_GOAL := help
.PHONY: help demo run native compiled test thorough goldens lint fmt types otp sim sim-raft bench slurm failover roots fuzz tla clean

help: ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/ —/' | sort

$(READY): pyproject.toml .ci/setup-python
	@.ci/setup-python $(VENV)
	@touch $@ $(RUNS) $(NATIVE)

$(RUNS): pyproject.toml .ci/setup-python
	@.ci/setup-python $(VENV) observer
	@touch $@ $(NATIVE)

$(NATIVE): $(wildcard protocol/native/*.[ch]) flurm/node/starter.c flurm/node/spank/interface.c protocol/native/build.py | $(RUNS)
	@$(PY) protocol/native/build.py
	@touch $@

native: $(RUNS) ## build the native core anew (other targets do when its C has changed)
	@$(PY) protocol/native/build.py

demo: $(RUNS) $(NATIVE) ## start a cluster, run `echo Hello FLURM` on it, show its output and the queue, stop it
	@$(PY) -m flurm.cli.demo

run: $(RUNS) $(NATIVE) ## the same, and stay in the foreground until interrupted
	@$(PY) -m flurm.cli.demo --stay

slurm: ## install the Debian packages that tests with real Slurm need (as root; otherwise those tests are skipped)
	@.ci/setup-debian

compiled: $(READY) $(NATIVE)  # for the thousands of processes that may not write bytecode
	@$(PY) -m compileall -q $(SOURCES)

test: compiled slurm ## all tests, WORKERS=4 files of them at a time
	$(PY) -m pytest $(TOGETHER)

$(PROGRAMS): tests/steps/programs.txt | $(READY)
	$(PY) -m venv $(@D)
	$(@D)/bin/pip install -q -r $<
	@touch $@

$(GENERATOR): tests/rest/generator.txt | $(READY)
	@.ci/setup-java
	$(PY) -m venv $(@D)
	$(@D)/bin/pip install -q -r $<
	@touch $@

thorough: compiled slurm $(if $(filter-out steps,$(PART)),,$(PROGRAMS)) $(if $(filter-out rest,$(PART)),,$(GENERATOR)) ## all tests in full, or those of an area: PART=wire (PART=? lists them)
	@$(PY) -m tests.thorough '$(PART)' $(TOGETHER)

goldens: compiled slurm ## whether real Slurm still gives what tests have recorded of it (PART=scheduling)
	@$(PY) -m tests.thorough '$(PART)' -m goldens $(TOGETHER)

lint: $(READY) ## style, types, layers, known faults of dependencies
	$(VENV)/bin/ruff format --check $(CHECKED)
	$(VENV)/bin/ruff check $(CHECKED)
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports
	$(PY) .ci/audit $(VENV)

fmt: $(READY) ## format the code
	$(VENV)/bin/ruff format $(CHECKED)
	$(VENV)/bin/ruff check --fix $(CHECKED)

types: $(READY) ## types alone
	$(VENV)/bin/mypy

sim-raft: $(READY) ## Raft clusters alone, on simulated disks and networks (SEEDS=1000 FIRST=0; a failing seed is printed)
	$(PY) -m flurm.simulation raft --seeds $(SEEDS) --first $(FIRST) --processes $$(nproc)
	$(PY) -m flurm.simulation raft --seeds $(SEEDS) --first $(FIRST) --processes $$(nproc) --wipes

otp: $(READY) ## the process runtime beside bare pykka, and 10,000 random trees against a model of supervision
	$(PY) -m bench.otp
	FLURM_MODEL_RUNS=10000 $(PY) -m pytest tests/otp/test_model.py

bench: compiled slurm ## FLURM and Debian's slurmctld side by side, as ratios; what messages cost; one controller and three; accounting
	$(PY) -m bench
	$(PY) -m bench --wire
	$(PY) -m bench --members
	$(PY) -m bench.accounting
	$(PY) -m bench.sched_pass
	$(VENV)/bin/pip install -q -e '.[bench]'
	$(PY) -m bench.hyperqueue
	$(PY) -m bench.million 10000 100000

failover: compiled slurm ## kill -9 of the leading controller twenty times under load, gaps measured; cut lines; members that come and go
	FLURM_KILLS=20 FLURM_AWAY=50000 FLURM_THOROUGH=1 $(PY) -m pytest -s --timeout 1200 tests/faults/test_failover.py tests/faults/test_partitions.py tests/faults/test_members.py

roots: $(READY) slurm ## Debian roots with Slurm 24.11 and 26.05, for tests against them (as root)
	$(PY) -m tests.slurm.roots

sim: $(READY) ## the whole tree of three controllers in simulation (SEEDS=1000 of MINUTES=5 each, in JOBS=2 processes)
	$(PY) -m flurm.cli.main simulate --seeds $(SEEDS) --minutes $(MINUTES) --jobs $(JOBS)

fuzz: $(READY) $(NATIVE) ## mutated input for every decoder, coverage-guided, then under sanitizers (SECONDS=60; a failing input is saved here)
	$(VENV)/bin/pip install -q -e '.[fuzz]' || echo 'no atheris here: mutations without guidance'
	$(PY) -m tests.fuzz --seconds $(SECONDS)
	$(PY) -m tests.fuzz.sanitized $(SECONDS)

tla: $(READY) ## the TLA+ specs on their models (MODEL=large for larger ones), broken rules, the simulator's runs
	@.ci/setup-java
	$(VENV)/bin/pip install -q -e '.[tla]'
	FLURM_TLA=1 $(PY) -m pytest -m tla tests/specs
	$(PY) -m specs --all --model $(MODEL)

clean: ## remove what the targets made here
	rm -rf $(VENV) .demo .pytest_cache .mypy_cache .ruff_cache .hypothesis dist protocol/native/*.so flurm/node/_starter flurm/node/spank/*.so
