"""Tests in full, by parts: which parts there are, what belongs to each, how long it takes.

`make test` leaves out what takes too long for every day: tests go fewer rounds (`ROUNDS = 50 if THOROUGH else 3`) or
are for the thorough run alone (`@thorough_only`). Who changes an area runs its part in full: `make thorough
PART=wire`; what else pytest is to be told follows the name in `python -m tests.thorough wire -x`. Every test belongs
to one part, by the file or folder that it lies in, and one that belongs to none fails the collection.

Tests marked `goldens` ask real Slurm again for what was recorded of it, and try nothing of FLURM. They are for who
changes a story, a recorder or Slurm's packages: `make goldens`, which also takes a PART.
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

VARIABLE = "FLURM_THOROUGH"
THOROUGH = bool(os.environ.get(VARIABLE))
"""Whether tests take all the time that they need."""
thorough_only = pytest.mark.skipif(not THOROUGH, reason="slow test; run it with `make thorough`")

TESTS = Path(__file__).parent
TIMEOUT_S = 600
"""How long a test in full may take that does not say so itself."""


@dataclass(frozen=True)
class Part:
    """What it looks after, its minutes on two processors, and the files and folders that it has below `tests`."""

    about: str
    minutes: int
    places: str


PARTS = {
    "config": Part(
        "configuration files; FLURM as a drop-in replacement for slurmctld and slurmd",
        4,
        "config drop_in slurm/test_configless.py slurm/test_drop_in.py slurm/test_bare_machine.py",
    ),
    "clients": Part(
        "output of Slurm's and FLURM's client commands; authorization",
        22,
        "client bridge slurm",
    ),
    "jobs": Part(
        "job, node and partition rules; the scheduler; prolog, epilog and job submit plugins",
        1,
        "core sched job_submit programs slurm/test_hooks.py slurm/test_programs.py faults/test_programs.py"
        " slurm/test_moving_address.py",
    ),
    "nodes": Part(
        "job execution and fault recovery on flurmd and slurmd; dynamic nodes",
        3,
        "node node_daemon slurm/test_real_slurmd.py slurm/test_real_slurmd_faults.py slurm/test_node_programs.py"
        " slurm/test_sackd.py slurm/test_dynamic_nodes.py faults/test_dynamic_nodes.py",
    ),
    "power": Part("power saving: compared with slurmctld, in simulation and with containers", 2, "power"),
    "buffers": Part("burst buffer scripts, compared with slurmctld and during failover", 2, "buffers"),
    "logins": Part("pam_slurm_adopt with a real sshd, and scontrol listpids, compared with Slurm", 3, "logins"),
    "plugins": Part(
        "SPANK plugins compared with Slurm, including third-party, crashing and hanging plugins", 3, "plugins"
    ),
    "steps": Part(
        "srun, salloc and related commands on flurmd and slurmd; MPI; third-party workflow tools",
        6,
        "steps node_daemon/test_srun.py core/test_steps.py core/test_step_queue.py"
        " faults/test_steps.py sim/test_steps.py",
    ),
    "accounting": Part(
        "accounting commands compared with slurmdbd on three databases; flurmdbd; database import",
        5,
        "accounting",
    ),
    "clusters": Part(
        "multi-cluster operation (-M) with a shared accounting database, compared with Slurm", 2, "clusters"
    ),
    "federation": Part("federated jobs and their locks, between FLURM clusters and with slurmctld", 3, "federation"),
    "scheduling": Part(
        "priorities, limits, preemption, reservations and crontabs compared with slurmctld; random workloads",
        7,
        "scheduling",
    ),
    "resources": Part(
        "GPUs, cores and heterogeneous jobs compared with Slurm; cgroups and binding in a virtual machine",
        7,
        "resources",
    ),
    "api": Part("the Python API against FLURM and Slurm; installation from a wheel, an sdist and a git URL", 3, "api"),
    "controller": Part(
        "controller startup, shutdown, admin commands and console; benchmark smoke tests",
        4,
        "application console bench test_thorough.py test_contributing.py test_docs.py",
    ),
    "first": Part(
        "installation on minimal systems, flurm doctor, macOS fallbacks, messages, the manual and completion",
        5,
        "first_minute",
    ),
    "rest": Part("the REST API and --json compared with slurmrestd; generated clients; tokens", 2, "rest"),
    "web": Part("the web UI, including Chromium tests, login and a queue of 100,000 jobs", 1, "web"),
    "wire": Part(
        "the wire protocol, credentials, certificates, controller traffic and malformed input",
        8,
        "protocol wire fuzz peers tls slurm/test_accounting_wire.py",
    ),
    "faults": Part(
        "killed daemons, full disks, network partitions, membership changes; storage and backups",
        6,
        "faults storage",
    ),
    "upgrade": Part(
        "compatibility with earlier releases, hot and rolling upgrades, and import from Slurm",
        3,
        "upgrade importing slurm/test_import.py slurm/test_import_several.py slurm/test_import_living.py"
        " faults/test_upgrade.py"
        " faults/test_rolling.py application/test_rolling.py application/test_upgrade_place.py",
    ),
    "simulation": Part(
        "simulation of Raft and full clusters, with injected exceptions and deliberate bugs",
        14,
        "raft sim simulation",
    ),
    "specs": Part("TLA+ model checking and trace validation (needs Java)", 6, "specs"),
    "deploy": Part(
        "systemd units, containers, alerts, dashboards, logs and traces (the first image build adds 5 min)", 3, "deploy"
    ),
    "otp": Part("the actor runtime, checked against OTP's test cases and a supervision model", 6, "otp"),
}
_OWNERS = {TESTS / place: name for name, part in PARTS.items() for place in part.places.split()}


def part_of(file: Path) -> str:
    """The part that names this file, or the nearest folder around it. Raises LookupError where none does."""
    for place in (file, *file.parents):
        if place in _OWNERS:
            return _OWNERS[place]
    raise LookupError(f"{file.relative_to(TESTS.parent)} belongs to no part: add it to PARTS in tests/thorough.py")


def files_of(name: str) -> list[str]:
    """The files with a part's tests."""
    return [str(file) for file in sorted(TESTS.rglob("test_*.py")) if part_of(file) == name]


def listed() -> str:
    """A line for each part."""
    return "\n".join(f"{name:12}{part.minutes:3} min  {part.about}" for name, part in PARTS.items())


def main(name: str = "", *words: str) -> None:
    """Run a part in place of this process, or all where none is named; `?` lists them."""
    if name == "?":
        print(listed())
        return
    if name and name not in PARTS:
        print(f"unknown test part {name!r}; the available parts are:\n{listed()}", file=sys.stderr)
        sys.exit(2)
    whole_differences = ["-o", "verbosity_assertions=2"]  # a story may fail once in many runs
    pytest_words = [sys.executable, "-m", "pytest", "-o", f"timeout={TIMEOUT_S}", "-m", "not goldens"]
    pytest_words += [*whole_differences, *words]
    os.execve(sys.executable, [*pytest_words, *(files_of(name) if name else [])], os.environ | {VARIABLE: "1"})


if __name__ == "__main__":
    main(*sys.argv[1:])
