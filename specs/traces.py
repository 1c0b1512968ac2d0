"""Validation of recorded Raft runs against `TraceRaft.tla`, many in one TLC run.

A recording is a JSON Lines file, which `python -m flurm.simulation raft --trace DIR` writes for each seed. The first
line describes the cluster::

    {"members": ["a", "b", "c"], "voters": ["a", "b", "c"]}

Each later line is a step with the members that it changed. The first step lists all members::

    {"action": "a: Tick", "step": 7, "members": {"a": {"alive": true, "role": "leader", "term": 2, "voted_for": "a",
     "saved_term": 2, "saved_vote": "a", "kept": 1, "log": [[2, "configuration", ["a", "b"], ["b"]]], "commit": 1}}}

`term` and `voted_for` are the values in memory, and `saved_term` and `saved_vote` are those on disk. The log on disk is
counted from its very first entry: `kept` entries are unchanged, and `log` follows them. An entry is [term, kind], where
kind is noop, command or machine_version, or [term, "configuration", voters, outgoing voters].

A member that is down keeps its disk, and `alive` is false. `step` identifies the step in violation reports. Other keys
are informational. Steps that change no member are skipped when the file is read.

`python -m specs.traces FILE...` checks files. The exit status is 0 if all are accepted, 1 if one violates the
specification, and 2 if one is malformed or TLC cannot run.
"""

import argparse
import re
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from specs import tlc

INVARIANTS = (
    "TermsAreMonotonic",
    "OneVotePerTerm",
    "RestartsFromDisk",
    "OneLeaderPerTerm",
    "LeadersAreElected",
    "EntriesComeFromLeaders",
    "LogsMatch",
    "CommitsAreDurable",
    "CommitIndexIsBounded",
    "CommitIndexIsMonotonic",
    "CommittedEntriesPersist",
)
_ENTRY_KIND_CODES = {"noop": 0, "command": 1, "machine_version": 2}
_FIRST_CONFIGURATION_CODE = 3
_ROLES = ("follower", "candidate", "leader")
_MEMBER_LIMIT = 8


class MemberState(msgspec.Struct, frozen=True):
    """A Raft member's recorded state after a trace step."""

    alive: bool
    role: str
    term: int
    voted_for: str | None
    saved_term: int
    saved_vote: str | None
    log: tuple[tuple[Any, ...], ...]
    commit: int
    kept: int = 0


class Step(msgspec.Struct, frozen=True):
    """One event in a Raft trace, with the new states of the members that it changed."""

    action: str
    members: dict[str, MemberState]
    step: int | None = None


class Recording(msgspec.Struct, frozen=True):
    """The trace of one Raft run: its initial membership and its steps. The first step has all members."""

    members: tuple[str, ...]
    voters: tuple[str, ...]
    steps: tuple[Step, ...]
    name: str = ""


class TraceViolation(msgspec.Struct, frozen=True):
    """The place at which a recorded simulator run breaks the invariant `rule` of its TLA+ spec.

    `step` is the step's recorded number, or its 1-based position if it has none.
    """

    recording: str
    rule: str
    step: int
    action: str


class InvalidRecordingError(ValueError):
    """A trace file is malformed. The message gives the location."""


class _Header(msgspec.Struct):
    """The first line of a Raft trace file."""

    members: tuple[str, ...]
    voters: tuple[str, ...]


def load(path: Path) -> Recording:
    """Read a Raft trace file. Raises `InvalidRecordingError` if it is malformed."""
    lines = path.read_bytes().splitlines()
    line_number, steps = 1, []
    try:
        header = msgspec.json.decode(lines[0] if lines else b"", type=_Header)
        for line in lines[1:]:
            line_number += 1
            step = msgspec.json.decode(line, type=Step)
            if step.members or not steps:
                steps.append(step)
    except msgspec.MsgspecError as error:
        raise InvalidRecordingError(f"{path}, line {line_number}: {error}") from error
    if not steps or set(steps[0].members) != set(header.members):
        raise InvalidRecordingError(f"{path}: the first step must include the state of every Raft member")
    return Recording(header.members, header.voters, tuple(steps), str(path))


def dump(recording: Recording, path: Path) -> None:
    """Write the trace of a simulated Raft run as JSON Lines."""
    lines = [msgspec.json.encode(_Header(recording.members, recording.voters))]
    lines += [msgspec.json.encode(step) for step in recording.steps]
    path.write_bytes(b"\n".join(lines) + b"\n")


def check(recordings: Sequence[Recording], timeout_s: float | None = None) -> tuple[TraceViolation | None, tlc.Result]:
    """Validate Raft traces in one TLC run, and return (first violation or None, TLC's result).

    Raises `TlcNotFoundError` if TLC cannot run, and `RuntimeError` if it does not finish.
    """
    return check_against_spec(
        "TraceRaft", INVARIANTS, recordings, {"TraceData.tla": render_data_module(recordings)}, timeout_s
    )


def check_against_spec(
    spec: str,
    invariants: Iterable[str],
    recordings: Sequence[Any],
    data_modules: dict[str, str],
    timeout_s: float | None,
) -> tuple[TraceViolation | None, tlc.Result]:
    """Validate simulator traces against the TLA+ module `spec` with the TLC model checker.

    Return (first violation or None, TLC's result). `data_modules` holds the recordings as TLA+ source, by file name.
    Raises `TlcNotFoundError` if TLC cannot run, and `RuntimeError` if it does not finish.
    """
    configuration = "SPECIFICATION Spec\n" + "".join(f"INVARIANT {name}\n" for name in invariants)
    result = tlc.run(spec, configuration, files=data_modules, timeout_s=timeout_s)
    if result.passed:
        return None, result
    if result.violated is None:
        raise RuntimeError(result.output)
    index, position = _locate_counterexample(result.output)
    recording = recordings[index - 1]
    step = recording.steps[position - 1]
    number = position if step.step is None else step.step
    return TraceViolation(recording.name or f"recording {index}", result.violated, number, step.action), result


def _locate_counterexample(output: str) -> tuple[int, int]:
    """Return the 1-based trace number and final step of TLC's counterexample."""
    traces, steps = re.findall(r"^/\\ trace = (\d+)", output, re.M), re.findall(r"^/\\ step = (\d+)", output, re.M)
    return int(traces[-1]), int(steps[-1])


def render_data_module(recordings: Iterable[Recording]) -> str:
    """Return simulated Raft traces as the TLA+ module TraceData, which `TraceRaft.tla` describes.

    Raises `InvalidRecordingError` if a recording has too many members.
    """
    encoders = []
    configurations: list[str] = []
    for recording in recordings:
        encoders.append(_TraceEncoder(recording, configurations))
    traces = "".join(f"T{number} ==\n{encoder.encode()}\n" for number, encoder in enumerate(encoders, start=1))
    return (
        "---- MODULE TraceData ----\nEXTENDS Naturals\n"
        f"{traces}"
        f"Configurations == <<{', '.join(configurations)}>>\n"
        f"Traces == <<{', '.join(f'T{number}' for number in range(1, len(encoders) + 1))}>>\n====\n"
    )


class _TraceEncoder:
    """An encoder of one Raft trace as TLA+ tuples of numbers, with logs stored as deltas.

    Raft configurations are numbered in a list that all recordings share.
    """

    def __init__(self, recording: Recording, configurations: list[str]) -> None:
        """Number the members of a Raft trace for encoding it in TLA+.

        `configurations` is the list of encoded Raft configurations that all encoders share and extend. Raises
        `InvalidRecordingError` for more than seven members.
        """
        self.recording = recording
        self.configurations = configurations
        self.member_ids = {name: number for number, name in enumerate(recording.members, start=1)}
        if len(self.member_ids) >= _MEMBER_LIMIT:
            raise InvalidRecordingError(f"{recording.name}: a trace may have at most {_MEMBER_LIMIT - 1} Raft members")
        self.logs: dict[str, list[int]] = {name: [] for name in recording.members}

    def encode(self) -> str:
        """Return the recording as a TLA+ record."""
        steps = ",\n".join(self._encode_step(step) for step in self.recording.steps)
        members, voters = (
            self._encode_member_set(self.recording.members),
            self._encode_member_set(self.recording.voters),
        )
        return f"[members |-> {members}, voters |-> {voters}, steps |-> <<\n{steps}>>]"

    def _encode_step(self, step: Step) -> str:
        """Encode the new states of the Raft members that a step changed as a TLA+ tuple."""
        return f"<<{', '.join(self._encode_member(name, state) for name, state in step.members.items())}>>"

    def _encode_member(self, name: str, state: MemberState) -> str:
        """Encode a member's new state and log delta as a TLA+ tuple, and remember its log."""
        flags = state.alive + 2 * _ROLES.index(state.role) + 8 * self._encode_vote(state.voted_for)
        flags += 64 * self._encode_vote(state.saved_vote)
        old = self.logs[name]
        new = old[: state.kept] + [self._encode_entry(entry) for entry in state.log]
        prefix_length = next(
            (i for i, (a, b) in enumerate(zip(old, new, strict=False)) if a != b), min(len(old), len(new))
        )
        self.logs[name] = new
        numbers = (
            self.member_ids[name],
            flags,
            state.term,
            state.saved_term,
            state.commit,
            prefix_length,
            *new[prefix_length:],
        )
        return f"<<{','.join(map(str, numbers))}>>"

    def _encode_vote(self, name: str | None) -> int:
        """Return the number of the member voted for, or 0 for no vote."""
        return self.member_ids[name] if name else 0

    def _encode_entry(self, entry: tuple[Any, ...]) -> int:
        """Encode a log entry as term * 1000 plus the code of its kind or configuration."""
        term, kind = entry[:2]
        if kind != "configuration":
            return term * 1000 + _ENTRY_KIND_CODES[kind]
        text = f"[voters |-> {self._encode_member_set(entry[2])}, outgoing |-> {self._encode_member_set(entry[3])}]"
        if text not in self.configurations:
            self.configurations.append(text)
        return term * 1000 + _FIRST_CONFIGURATION_CODE + self.configurations.index(text)

    def _encode_member_set(self, names: Iterable[str]) -> str:
        """Encode Raft member names as a TLA+ set of their numbers."""
        return "{" + ", ".join(str(self.member_ids[name]) for name in names) + "}"


def run_cli(
    program: str, load: Callable[[Path], Any], check: Callable[[list[Any]], tuple[TraceViolation | None, Any]]
) -> int:
    """Check the simulator traces named on the command line against a TLA+ specification.

    Print the result. Return 0 if all are accepted, 1 for a violation, and 2 if a file is invalid or TLC cannot run.
    """
    parser = argparse.ArgumentParser(
        prog=program, description="Check recorded simulator traces against the TLA+ specifications."
    )
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    options = parser.parse_args()
    start_s = time.monotonic()
    try:
        recordings = [load(path) for path in options.files]
        violation, _ = check(recordings)
    except (InvalidRecordingError, OSError, tlc.TlcNotFoundError, RuntimeError) as error:
        print(error, file=sys.stderr)
        return 2
    if violation is not None:
        print(f"{violation.recording}: step {violation.step} ({violation.action}) breaks {violation.rule}")
        return 1
    steps = sum(len(recording.steps) for recording in recordings)
    print(f"{len(recordings)} recordings, {steps} steps: accepted in {time.monotonic() - start_s:.1f} s")
    return 0


if __name__ == "__main__":
    sys.exit(run_cli("python -m specs.traces", load, check))
