"""Validation of recorded job life cycles against `TraceJob.tla`, many in one TLC run.

A recording is a JSON Lines file, which `flurm simulate --trace DIR` writes for each seed. The first line lists the
nodes, as in `{"nodes": ["n1", "n2"]}`. Each later line is a log command, or `launch` if a node started a job. It holds
the jobs and nodes that changed, and all running processes::

    {"action": "ApplyPlan", "step": 17, "jobs": {"3": {"state": "RUNNING", "completing": [], "alloc": ["n1"],
     "host": "n1", "launch": "wanted", "restarts": 0, "held": false, "exit": null}},
     "nodes": {"n1": {"up": true, "used": [3]}}, "running": [[2, 0, "n2"]]}

`used` lists the jobs allocated on the node. A running process is [job ID, restart count, node]. `exit` is null while
unknown, and otherwise "zero", "one" or "signal". `step` is the log index.

`python -m specs.job_traces FILE...` checks files. The exit status is 0 if all are accepted, 1 if one violates the
specification, and 2 if one is malformed or TLC cannot run.
"""

import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from specs import tlc
from specs.traces import InvalidRecordingError, TraceViolation, check_against_spec, run_cli

INVARIANTS = (
    "TypeOK",
    "OnlyAllowedChanges",
    "OnlyKnownTransitions",
    "TerminalStaysTerminal",
    "AllocationsAreConsistent",
    "NoConcurrentRuns",
    "NoOrphanedProcesses",
    "ExitMatchesState",
    "LaunchedOnce",
    "OnlyLatestRunLaunched",
)


class JobState(msgspec.Struct, frozen=True):
    """A job's recorded state after a trace step."""

    state: str
    completing: tuple[str, ...]
    alloc: tuple[str, ...]
    host: str | None
    launch: str | None
    restarts: int
    held: bool
    exit: str | None


class NodeState(msgspec.Struct, frozen=True):
    """The controller's view of a node after a trace step."""

    up: bool
    used: tuple[int, ...]


class Step(msgspec.Struct, frozen=True):
    """One log command or job launch in a trace, with the resulting changes."""

    action: str
    step: int
    jobs: dict[int, JobState]
    nodes: dict[str, NodeState]
    running: tuple[tuple[int, int, str], ...]


class Recording(msgspec.Struct, frozen=True):
    """The job trace of one simulation run."""

    nodes: tuple[str, ...]
    steps: tuple[Step, ...]
    name: str = ""


class _Header(msgspec.Struct):
    """The first line of a job trace file."""

    nodes: tuple[str, ...]


def load(path: Path) -> Recording:
    """Read a job trace file. Raises `InvalidRecordingError` if it is malformed."""
    line_number, steps = 1, []
    try:
        header_line, *lines = path.read_bytes().splitlines() or [b""]
        header = msgspec.json.decode(header_line, type=_Header)
        for line in lines:
            line_number += 1
            steps.append(msgspec.json.decode(line, type=Step))
    except msgspec.MsgspecError as error:
        raise InvalidRecordingError(f"{path}, line {line_number}: {error}") from error
    return Recording(header.nodes, tuple(steps), str(path))


def check(recordings: Sequence[Recording], timeout_s: float | None = None) -> tuple[TraceViolation | None, tlc.Result]:
    """Validate job traces in one TLC run, and return (first violation or None, TLC's result).

    Raises `TlcNotFoundError` if TLC cannot run, and `RuntimeError` if it does not finish.
    """
    return check_against_spec(
        "TraceJob", INVARIANTS, recordings, {"JobData.tla": render_data_module(recordings)}, timeout_s
    )


def render_data_module(recordings: Sequence[Recording]) -> str:
    """Return simulated job traces as the TLA+ module JobData, which `TraceJob.tla` describes."""
    max_job_id = max((job for recording in recordings for step in recording.steps for job in step.jobs), default=1)
    names = sorted({name for recording in recordings for name in recording.nodes})
    traces = "".join(
        f"T{number} == <<\n" + ",\n".join(map(_tla_step, recording.steps)) + ">>\n"
        for number, recording in enumerate(recordings, start=1)
    )
    return (
        f"---- MODULE JobData ----\nEXTENDS Naturals\nMaxJobs == {max_job_id}\nNodeNames == "
        f"{_tla_set(map(_tla_string, names))}\n"
        f"{traces}Traces == <<{', '.join(f'T{number}' for number in range(1, len(recordings) + 1))}>>\n====\n"
    )


def _tla_step(step: Step) -> str:
    """Format a trace step as a TLA+ tuple."""
    jobs = ",".join(_tla_job(job_id, job) for job_id, job in step.jobs.items())
    nodes = _tla_set(
        f"<<{_tla_string(name)},{_tla_bool(node.up)},{_tla_set(map(str, node.used))}>>"
        for name, node in step.nodes.items()
    )
    running = _tla_set(f"<<{job},{restarts},{_tla_string(node)}>>" for job, restarts, node in step.running)
    return f"<<{_tla_string(step.action)},<<{jobs}>>,{nodes},{running}>>"


def _tla_job(job_id: int, job: JobState) -> str:
    """Format a job's state as a TLA+ tuple."""
    values = (
        str(job_id),
        _tla_string(job.state),
        _tla_set(map(_tla_string, job.completing)),
        _tla_set(map(_tla_string, job.alloc)),
        _tla_string(job.host),
        _tla_string(job.launch),
        str(job.restarts),
        _tla_bool(job.held),
        _tla_string(job.exit),
    )
    return f"<<{','.join(values)}>>"


def _tla_string(text: str | None) -> str:
    """Format a TLA+ string literal, using "none" for a missing value."""
    return f'"{text or "none"}"'


def _tla_bool(value: bool) -> str:
    """Format a TLA+ boolean: TRUE or FALSE."""
    return str(value).upper()


def _tla_set(members: Iterable[str]) -> str:
    """Join already formatted TLA+ values into a set literal."""
    return "{" + ",".join(members) + "}"


if __name__ == "__main__":
    sys.exit(run_cli("python -m specs.job_traces", load, check))
