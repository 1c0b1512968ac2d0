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
thorough_only = pytest.mark.skipif(not THOROUGH, reason="takes long: `make thorough` runs it")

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
        "flurm.toml, slurm.conf and its companions; FLURM in the place of slurmctld and slurmd",
        4,
        "config drop_in slurm/test_configless.py slurm/test_drop_in.py slurm/test_bare_machine.py",
    ),
    "clients": Part(
        "what Slurm's commands and FLURM's own print, and who may do what",
        22,
        "client bridge slurm",
    ),
    "jobs": Part(
        "the rules of jobs, nodes and partitions, scheduling, programs around jobs",
        1,
        "core sched job_submit programs slurm/test_hooks.py slurm/test_programs.py faults/test_programs.py"
        " slurm/test_moving_address.py",
    ),
    "nodes": Part(
        "flurmd and slurmd: what they run, report and survive; nodes that come and go",
        3,
        "node node_daemon slurm/test_real_slurmd.py slurm/test_real_slurmd_faults.py slurm/test_node_programs.py"
        " slurm/test_sackd.py slurm/test_dynamic_nodes.py faults/test_dynamic_nodes.py",
    ),
    "power": Part(
        "nodes that are powered up and down: 100 of them beside slurmctld, in simulation, as containers", 2, "power"
    ),
    "buffers": Part("burst buffers: a site's script beside slurmctld, and while leaders die", 2, "buffers"),
    "logins": Part("pam_slurm_adopt behind a real sshd, and scontrol listpids, beside Slurm", 3, "logins"),
    "plugins": Part("SPANK plugins beside Slurm, public ones, and those that crash or hang", 3, "plugins"),
    "steps": Part(
        "srun, salloc and their kin on both node daemons; MPI; programs that people run on top",
        6,
        "steps node_daemon/test_srun.py core/test_steps.py core/test_step_queue.py"
        " faults/test_steps.py sim/test_steps.py",
    ),
    "accounting": Part(
        "sacct, sacctmgr, sreport and sshare beside slurmdbd, on three databases; flurmdbd; taking a database over",
        5,
        "accounting",
    ),
    "clusters": Part("several clusters with one database: -M, federations in accounting, beside Slurm", 2, "clusters"),
    "federation": Part("sibling jobs and their lock: between FLURM's clusters, and with slurmctld", 3, "federation"),
    "scheduling": Part(
        "priorities, limits, preemption, reservations and crontabs beside slurmctld; random workloads",
        7,
        "scheduling",
    ),
    "resources": Part(
        "GPUs, cores and heterogeneous jobs beside Slurm; control groups and binding in a virtual machine",
        7,
        "resources",
    ),
    "api": Part(
        "`import flurm` on FLURM and on Slurm; FLURM as a wheel, an sdist and a git address install it", 3, "api"
    ),
    "controller": Part(
        "a controller from its start to its end: commands, console, pages, readers, the benchmark",
        4,
        "application console bench test_thorough.py test_contributing.py",
    ),
    "first": Part(
        "the first minute: installing on bare roots, doctor, a Mac's ways, messages, manual and completion",
        5,
        "first_minute",
    ),
    "rest": Part("REST and --json beside slurmrestd; generated clients; tokens", 2, "rest"),
    "web": Part("the pages, in Chromium too; logins; 100,000 jobs", 1, "web"),
    "wire": Part(
        "messages, credentials, certificates, what peers and strangers send",
        8,
        "protocol wire fuzz peers tls slurm/test_accounting_wire.py",
    ),
    "faults": Part(
        "daemons killed, disks full, lines cut, members that come and go; storage and backups",
        6,
        "faults storage",
    ),
    "upgrade": Part(
        "old state, old programs and imports from Slurm; releases that change or mix while all goes on",
        3,
        "upgrade importing slurm/test_import.py slurm/test_import_several.py slurm/test_import_living.py"
        " faults/test_upgrade.py"
        " faults/test_rolling.py application/test_rolling.py application/test_upgrade_place.py",
    ),
    "simulation": Part(
        "Raft, and the whole tree, on simulated machines; processes that raise; planted bugs that must be found",
        14,
        "raft sim simulation",
    ),
    "specs": Part("the design in TLA+, and recorded runs held against it (needs Java)", 6, "specs"),
    "deploy": Part(
        "units, containers, rules, dashboards, logs and traces; images take 5 min more at first", 3, "deploy"
    ),
    "otp": Part("the process runtime beside OTP's cases and a model of supervision", 6, "otp"),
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
        print(f"no part is called {name!r}; there are\n{listed()}", file=sys.stderr)
        sys.exit(2)
    whole_differences = ["-o", "verbosity_assertions=2"]  # a story may fail once in many runs
    pytest_words = [sys.executable, "-m", "pytest", "-o", f"timeout={TIMEOUT_S}", "-m", "not goldens"]
    pytest_words += [*whole_differences, *words]
    os.execve(sys.executable, [*pytest_words, *(files_of(name) if name else [])], os.environ | {VARIABLE: "1"})


if __name__ == "__main__":
    main(*sys.argv[1:])
