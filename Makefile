# Every target sets up what it needs. `make help` lists them.

VENV ?= .venv
PY := $(VENV)/bin/python
READY := $(VENV)/.ready
RUNS := $(VENV)/.runs
PROGRAMS := $(VENV)/programs/.ready
GENERATOR := $(VENV)/generator/.ready
PROVIDER := $(VENV)/oidc/.ready
TORCH := $(VENV)/torch/.ready
TENSORBOARD := $(VENV)/tensorboard/.ready
WHEELS := $(VENV)/wheels/.ready
DOCS := $(VENV)/docs/.ready
NATIVE := $(VENV)/.native
SECONDS ?= 60
MODEL ?= default
SEEDS ?= 1000
FIRST ?= 0
MINUTES ?= 5
JOBS ?= 2
WORKERS ?= 4
GPU_PYTHON ?= python3
TOGETHER = -n $(WORKERS) --dist loadscope
SOURCES := flurm protocol actors supervisors
CHECKED := $(SOURCES) tests bench examples specs docs/tools $(wildcard *.py)

.DEFAULT_GOAL := help
.PHONY: help demo demo-failover demo-resume run native compiled unit test lab root thorough gpu goldens docs reference dist lint fmt types otp sim sim-raft bench bench-parts bench-site bench-faults soak slurm compose images failover roots fuzz tla clean

help: ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/ —/' | sort

$(READY): pyproject.toml .python-version .ci/setup-python
	@.ci/setup-python $(VENV)
	@touch $@ $(RUNS) $(NATIVE)

$(RUNS): pyproject.toml .python-version .ci/setup-python
	@.ci/setup-python $(VENV) observer
	@touch $@ $(NATIVE)

$(NATIVE): $(wildcard protocol/native/*.[ch]) flurm/node/starter.c flurm/client/launcher.c flurm/slurm/spank/interface.c protocol/native/build.py | $(RUNS)
	@$(PY) protocol/native/build.py
	@touch $@

native: $(RUNS) ## rebuild the C extensions (other targets do this when the C sources change)
	@$(PY) protocol/native/build.py

demo: $(RUNS) $(NATIVE) ## start a cluster, run `echo Hello FLURM` on it, show its output and the queue, stop it
	@$(PY) -m flurm.cli.demo

demo-failover: $(RUNS) $(NATIVE) ## start three controllers, kill the leader, and check that every job runs exactly once
	@$(PY) -m flurm.cli.demo_failover

demo-resume: $(RUNS) $(NATIVE) ## destroy the node of a training job, and check that it resumes on another with the same result
	@$(PY) examples/resume/demo.py

run: $(RUNS) $(NATIVE) ## run the demo and keep its cluster running until interrupted
	@$(PY) -m flurm.cli.demo --stay

slurm: ## install the Debian packages for the tests against real Slurm (needs root; those tests are skipped without them)
	@.ci/setup-debian

compiled: $(READY) $(NATIVE)  # for the thousands of processes that may not write bytecode
	@$(PY) -m compileall -q $(SOURCES)

unit: compiled ## run the unit tests, which need neither root nor system packages
	$(PY) -m pytest -n auto --dist loadscope tests/unit

test: compiled slurm ## run the standard test suite in parallel (WORKERS=4)
	$(PY) -m pytest $(TOGETHER)

$(PROGRAMS): tests/support/steps/programs.txt | $(READY)  # Ray has no build for Python 3.15
	$(VENV)/bin/uv venv -q --clear --seed --python 3.14 $(@D)
	$(@D)/bin/pip install -q -r $<
	@touch $@

$(GENERATOR): tests/support/rest/generator.txt | $(READY)
	@.ci/setup-java
	$(PY) -m venv $(@D)
	$(@D)/bin/pip install -q -r $<
	@touch $@

$(PROVIDER): tests/support/web/provider/package.json | $(READY)
	@.ci/setup-node
	mkdir -p $(@D) && cp $< $(@D)
	npm install --prefix $(@D) --ignore-scripts --no-audit --no-fund
	@touch $@

$(TORCH): tests/support/faults/torch.txt | $(READY)  # several gigabytes, with PyTorch's CUDA libraries
	$(PY) -m venv $(@D)
	$(@D)/bin/pip install -q -r $<
	@touch $@

$(TENSORBOARD): | $(READY)
	$(PY) -m venv $(@D)
	$(@D)/bin/pip install -q 'tensorboard>=2.22'
	@touch $@

$(WHEELS): tests/support/faults/wheels.txt | $(READY)
	$(VENV)/bin/pip download -q -d $(@D) -r $<
	@touch $@

compose: | $(READY)  # Podman and Docker Compose
	@.ci/setup-compose $(VENV)/compose

images:  # rootless Podman and a registry
	@.ci/setup-debian podman crun conmon catatonit uidmap docker-registry

root:
	@[ "$$(id -u)" = 0 ] || { echo 'The lab needs root, because its machines are Linux namespaces.' >&2; exit 1; }

lab: root compiled slurm $(TORCH) ## run the end-to-end tests on joined machines (needs root; e.g. ARGS='-k pause')
	$(PY) -m pytest --lab -o timeout=600 $(TOGETHER) $(ARGS)

thorough: compiled slurm $(if $(filter-out steps training,$(PART)),,$(PROGRAMS)) $(if $(filter-out rest,$(PART)),,$(GENERATOR)) $(if $(filter-out web,$(PART)),,$(PROVIDER)) $(if $(filter-out hosts training images,$(PART)),,$(TORCH)) $(if $(filter-out hosts,$(PART)),,$(TENSORBOARD)) $(if $(filter-out gateway training,$(PART)),,$(WHEELS)) $(if $(filter-out compose,$(PART)),,compose) $(if $(filter-out images upgrade,$(PART)),,images) ## run all tests, including slow ones; PART=wire selects one area and PART=? lists the areas
	@$(PY) -m tests.thorough '$(PART)' $(TOGETHER)

gpu: compiled ## test FLURM on this machine's idle NVIDIA GPUs, with the PyTorch and JAX of GPU_PYTHON=python3
	FLURM_GPU_PYTHON=$(GPU_PYTHON) $(PY) -m pytest -v tests/integration/real_gpu $(ARGS)

goldens: compiled slurm ## check that real Slurm still produces the output recorded for the tests (e.g. PART=scheduling)
	@$(PY) -m tests.thorough '$(PART)' -m goldens $(TOGETHER)

$(DOCS): docs/tools/requirements.txt | $(RUNS)
	$(PY) -m venv $(@D)
	$(@D)/bin/pip install -q -r $<
	@touch $@

docs: $(DOCS) ## build the manual as a searchable site in build/docs/site (OFFLINE=1 for reading without internet access; needs npm)
	@$(<D)/bin/python -m docs.tools.build_site $(if $(OFFLINE),--offline)

reference: $(READY) ## regenerate the pages in docs/reference from the code
	$(PY) -m docs.tools.reference

dist: $(RUNS) ## build the sdist and a manylinux wheel with the native code in dist/ (Linux only)
	@.ci/build-dist $(PY) dist

lint: $(READY) ## check formatting, style, types, import layers and known vulnerabilities in dependencies
	$(VENV)/bin/ruff format --check $(CHECKED)
	$(VENV)/bin/ruff check $(CHECKED)
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports
	$(PY) .ci/audit $(VENV)

fmt: $(READY) ## format the code
	$(VENV)/bin/ruff format $(CHECKED)
	$(VENV)/bin/ruff check --fix $(CHECKED)

types: $(READY) ## run only the type checker
	$(VENV)/bin/mypy

sim-raft: $(READY) ## test Raft on simulated disks and networks and print failing seeds (SEEDS=1000 FIRST=0)
	$(PY) -m flurm.simulation raft --seeds $(SEEDS) --first $(FIRST) --processes $$(nproc)
	$(PY) -m flurm.simulation raft --seeds $(SEEDS) --first $(FIRST) --processes $$(nproc) --wipes
	$(PY) -m flurm.simulation raft --seeds $(SEEDS) --first $(FIRST) --processes $$(nproc) --tails
	$(PY) -m flurm.simulation raft --seeds $(SEEDS) --first $(FIRST) --processes $$(nproc) --placement

otp: $(READY) ## benchmark the actor runtime against pykka, and test 10,000 random supervision trees against a model
	$(PY) -m bench.otp
	FLURM_MODEL_RUNS=10000 $(PY) -m pytest tests/simulation/otp/test_against_model.py

bench-site: compiled slurm ## run the headline benchmark, a busy site against slurmctld and FLURM (needs root; e.g. ARGS='--runs 3')
	$(PY) -m bench.site_load --phases headline $(ARGS)

bench-faults: compiled slurm ## play the same jobs and node faults on FLURM and Slurm (needs root; e.g. ARGS='--seed 2')
	$(PY) -m bench.node_faults $(ARGS)

soak: compiled slurm ## load three controllers for an hour and check that memory, descriptors and threads level off (needs root)
	$(PY) -m bench.soak $(ARGS)

bench: compiled slurm ## time every operation through each interface, worst first (needs root; e.g. ARGS='--scale 10' or ARGS='--only cp')
	$(PY) -m bench.breadth $(ARGS)

bench-parts: compiled slurm ## run the benchmarks of single components, including comparisons with Slurm and HyperQueue
	$(PY) -m bench
	$(PY) -m bench --wire
	$(PY) -m bench --members
	$(PY) -m bench.accounting
	$(PY) -m bench.copies
	$(PY) -m bench.pauses
	$(PY) -m bench.sched_pass
	$(VENV)/bin/pip install -q -e '.[bench]'
	$(PY) -m bench.hyperqueue
	$(PY) -m bench.million 10000 100000

failover: compiled slurm ## measure failover by killing the leader 20 times under load; test network partitions and membership changes
	FLURM_KILLS=20 FLURM_AWAY=50000 FLURM_THOROUGH=1 $(PY) -m pytest -s --timeout 1200 tests/integration/faults/test_failover.py tests/integration/faults/test_network_partitions.py tests/integration/faults/test_membership.py

roots: $(READY) slurm ## build Debian root file systems with Slurm 24.11 and 26.05 for compatibility tests (needs root)
	$(PY) -m tests.support.slurm.chroots

sim: $(READY) ## simulate a three-controller cluster with injected faults (SEEDS=1000 site runs and basic runs of MINUTES=5, in JOBS=2 processes)
	$(PY) -m flurm.cli.main simulate --seeds $(SEEDS) --minutes 0.5 --jobs $(JOBS)
	$(PY) -m flurm.cli.main simulate --basic --seeds $(SEEDS) --minutes $(MINUTES) --jobs $(JOBS)

fuzz: $(READY) $(NATIVE) ## fuzz every decoder, then repeat under sanitizers (SECONDS=60; failing inputs are saved in this directory)
	$(VENV)/bin/pip install -q -e '.[fuzz]' || echo 'no atheris here: mutations without guidance'
	$(PY) -m tests.support.fuzz --seconds $(SECONDS)
	$(PY) -m tests.support.fuzz.sanitized $(SECONDS)

tla: $(READY) ## model-check the TLA+ specifications and check simulation traces against them (MODEL=large for larger models)
	@.ci/setup-java
	$(VENV)/bin/pip install -q -e '.[tla]'
	FLURM_TLA=1 $(PY) -m pytest -m tla tests/integration/specs tests/simulation/specs
	$(PY) -m specs --all --model $(MODEL)

clean: ## remove the virtual environment, caches and build output
	rm -rf $(VENV) .demo .pytest_cache .mypy_cache .ruff_cache .hypothesis build/docs dist protocol/native/*.so flurm/node/_starter flurm/client/_launcher flurm/slurm/spank/*.so
