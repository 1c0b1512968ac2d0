"""The parts of the thorough test suite, with their files and run times.

`make test` leaves out slow work: tests run fewer rounds (`ROUNDS = 50 if THOROUGH else 3`) or not at all
(`@thorough_only`). After changing an area, run its part in full with `make thorough PART=wire`. Extra pytest arguments
follow the name: `python -m tests.thorough wire -x`. Every test belongs to one part, determined by its file or
directory. A test without a part fails collection.

Tests marked `@in_lab` are the end-to-end tests on joined machines that CI runs. `make test` leaves them out, a thorough
run includes them, and `make lab` (`pytest --lab`) runs only them, with the few rounds of `make test`.

Tests marked `goldens` check the recorded output against real Slurm and do not exercise FLURM. Run them after changing a
scenario, a recorder or the Slurm packages: `make goldens`, which also accepts PART.
"""

import os
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ENV_VAR = "FLURM_THOROUGH"
THOROUGH = bool(os.environ.get(ENV_VAR))
"""Whether this is a thorough run, which includes slow tests and all rounds."""
thorough_only = pytest.mark.thorough
"""Marks a slow test, which is deselected unless this is a thorough run."""
in_lab = pytest.mark.lab
"""Marks a test or case of `make lab`, also in a `thorough_only` module. Arguments name the pages that it covers."""
tla_only = pytest.mark.deselect(when=lambda **_: not os.environ.get("FLURM_TLA"))
"""Marks a slow test of the TLA+ specifications themselves, which runs only in `make tla`."""

TESTS = Path(__file__).parent
TIMEOUT_S = 600
"""The default timeout of a test in a thorough run."""


@dataclass(frozen=True)
class SuitePart:
    """A group of tests that covers one area.

    `minutes` estimates its run time on two slow cores. `paths` lists, separated by spaces, its subjects (`web` stands
    for `tests/*/web`) and single files of other subjects.
    """

    description: str
    minutes: int
    paths: str


PARTS = {
    "config": SuitePart(
        "configuration files; FLURM as a drop-in replacement for slurmctld and slurmd",
        4,
        "config drop_in compat/slurm/test_configless.py compat/slurm/test_drop_in.py "
        "compat/slurm/test_builtin_munge_socket.py",
    ),
    "clients": SuitePart(
        "output of Slurm's and FLURM's client commands; authorization",
        25,
        "client bridge slurm",
    ),
    "jobs": SuitePart(
        "job, node and partition rules; the scheduler; prolog, epilog and job submit plugins",
        1,
        "core sched job_submit scripts compat/slurm/test_job_submit_lua.py "
        "compat/slurm/test_controller_scripts.py integration/faults/test_prolog_failover.py"
        " compat/slurm/test_slurmctld_addr.py",
    ),
    "nodes": SuitePart(
        "job execution and fault recovery on flurmd and slurmd; dynamic nodes",
        7,
        "node flurmd compat/slurm/test_real_slurmd.py compat/slurm/test_real_slurmd_faults.py "
        "compat/slurm/test_node_scripts.py"
        " compat/slurm/test_sackd.py compat/slurm/test_dynamic_nodes.py integration/faults/test_dynamic_nodes.py",
    ),
    "gateway": SuitePart(
        "the gateway, personal credentials and work from a laptop", 6, "gateway compat/slurm/test_tunnels.py"
    ),
    "copies": SuitePart("second copies of job directories and output", 15, "copies"),
    "inputs": SuitePart("data sets, pipelines and full disks", 6, "inputs"),
    "hosts": SuitePart("flurm init, join and leave on hosts in network namespaces", 20, "hosts"),
    "images": SuitePart("jobs in container images, with rootless Podman, Apptainer and a registry", 10, "images"),
    "health": SuitePart("health checks and recovery from stuck actors", 3, "health"),
    "power": SuitePart("power saving: compared with slurmctld, in simulation and with containers", 2, "power"),
    "buffers": SuitePart("burst buffer scripts, compared with slurmctld and during failover", 2, "burst_buffer"),
    "logins": SuitePart("pam_slurm_adopt with a real sshd, and scontrol listpids, compared with Slurm", 3, "pam_adopt"),
    "plugins": SuitePart(
        "SPANK plugins compared with Slurm, including third-party, crashing and hanging plugins", 3, "spank"
    ),
    "steps": SuitePart(
        "srun, salloc and related commands on flurmd and slurmd; MPI; third-party workflow tools",
        8,
        "steps compat/flurmd/test_srun.py unit/core/test_steps.py unit/core/test_step_queue.py"
        " compat/faults/test_step_failover.py simulation/cluster/test_steps.py",
    ),
    "accounting": SuitePart(
        "accounting commands compared with slurmdbd on three databases; flurmdbd; database import",
        13,
        "accounting",
    ),
    "clusters": SuitePart(
        "multi-cluster operation (-M) with a shared accounting database, compared with Slurm", 2, "multi_cluster"
    ),
    "federation": SuitePart(
        "federated jobs and their locks, between FLURM clusters and with slurmctld", 3, "federation"
    ),
    "scheduling": SuitePart(
        "priorities, limits, preemption, reservations and crontabs compared with slurmctld; random workloads",
        7,
        "scheduling",
    ),
    "resources": SuitePart(
        "GPUs, cores and heterogeneous jobs compared with Slurm; cgroups and binding in a virtual machine",
        10,
        "resources real_gpu",
    ),
    "api": SuitePart(
        "the Python API against FLURM and Slurm; installation from a wheel, an sdist and a git URL", 5, "api"
    ),
    "controller": SuitePart(
        "controller startup, shutdown, admin commands and console; benchmark smoke tests",
        12,
        "controller console bench docs suite",
    ),
    "first": SuitePart(
        "installation on minimal systems, flurm doctor, macOS fallbacks, messages, the manual and completion",
        9,
        "install",
    ),
    "rest": SuitePart("the REST API and --json compared with slurmrestd; generated clients; tokens", 2, "rest"),
    "web": SuitePart("the web UI, including Chromium tests, login and a queue of 100,000 jobs", 3, "web"),
    "wire": SuitePart(
        "the wire protocol, credentials, certificates, controller traffic and malformed input",
        8,
        "protocol wire fuzz peers tls compat/slurm/test_accounting_wire.py",
    ),
    "faults": SuitePart(
        "killed daemons, full disks, network partitions, membership changes; storage and backups",
        8,
        "faults storage",
    ),
    "recovery": SuitePart("job retries, fencing, stalls, quarantine and failure history", 7, "fault_tolerance"),
    "training": SuitePart(
        "torchrun, Accelerate, Ray and Snakemake; training under power loss and other faults", 30, "training"
    ),
    "upgrade": SuitePart(
        "compatibility with earlier releases, hot and rolling upgrades, and import from Slurm",
        20,
        "upgrade migrate compat/slurm/test_import.py compat/slurm/test_import_backup_controllers.py "
        "compat/slurm/test_import_busy_cluster.py"
        " integration/faults/test_hot_upgrade.py"
        " integration/faults/test_rolling_upgrade.py unit/controller/test_rolling_upgrade.py "
        "unit/controller/test_upgrade_release_argument.py",
    ),
    "simulation": SuitePart(
        "simulation of Raft and full clusters, with injected exceptions and deliberate bugs",
        12,
        "raft cluster simulator",
    ),
    "specs": SuitePart("TLA+ model checking and trace validation (needs Java)", 1, "specs"),
    "deploy": SuitePart(
        "systemd units, containers, alerts, dashboards, logs and traces (the first image build adds 5 min)", 6, "deploy"
    ),
    "compose": SuitePart(
        "the Compose cluster and a worker under Podman (the first image build adds 5 min)", 6, "compose"
    ),
    "otp": SuitePart("the actor runtime, checked against OTP's test cases and a supervision model", 2, "otp"),
}
_PART_BY_PATH = {path: name for name, part in PARTS.items() for path in part.paths.split()}


def find_part(file: Path) -> str:
    """Return the name of the part that lists this file or, failing that, its subject.

    Raise LookupError if there is none.
    """
    relative = file.relative_to(TESTS)
    for path in (str(relative), *relative.parts[1:2]):
        if path in _PART_BY_PATH:
            return _PART_BY_PATH[path]
    raise LookupError(f"{file.relative_to(TESTS.parent)} belongs to no part: add it to PARTS in tests/thorough.py")


def list_part_files(name: str) -> list[str]:
    """Return the paths of the test files in a part."""
    return [str(file) for file in sorted(TESTS.rglob("test_*.py")) if find_part(file) == name]


def format_parts() -> str:
    """Format a table with each part's name, run time and description."""
    return "\n".join(f"{name:12}{part.minutes:3} min  {part.description}" for name, part in PARTS.items())


def main(name: str = "", *extra_args: str) -> None:
    """Replace this process with a pytest run of one part, or of all parts if `name` is empty.

    The name `?` lists the parts instead.
    """
    if name == "?":
        print(format_parts())
        return
    if name and name not in PARTS:
        print(f"unknown test part {name!r}; the available parts are:\n{format_parts()}", file=sys.stderr)
        sys.exit(2)
    full_diff_args = ["-o", "verbosity_assertions=2"]  # A rare failure may be hard to reproduce.
    pytest_args = [sys.executable, "-m", "pytest", "-o", f"timeout={TIMEOUT_S}", "-m", "not goldens"]
    pytest_args += [*full_diff_args, *extra_args]
    os.execve(sys.executable, [*pytest_args, *(list_part_files(name) if name else [])], os.environ | {ENV_VAR: "1"})


if __name__ == "__main__":
    main(*sys.argv[1:])
