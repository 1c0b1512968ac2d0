"""The files that this node has to copy, their holders, and the decisions when and where to send it.

The spool has a record of each copy, which outlives the job so that a lost holder can be replaced. Times are those of
the wall clock. `Ledger` does no I/O except on these records, and belongs to one thread.
"""

import contextlib
import errno
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from flurm.node import spool
from flurm.node.daemon.messages import StepLaunched
from flurm.node.output_records import OUTPUT_SUFFIX, record_names
from protocol import job_copies as wire
from protocol.job_directory import is_array_task

RECORDS_DIR = "copied"
UNREACHABLE_S, REFUSED_S, AWAY_S = 15.0, 30.0, 600.0
"""How long a holder may fail to answer, how long it is then skipped, and when an ended job gets another."""
RETRY_DELAY_S, LATE_S, REPORT_INTERVAL_S, BEHIND_S = 2.0, 30.0, 30.0, 600.0
SHORT_TASK_S = 2.0
"""How long the first run of an array task goes without a watcher, in case it ends by then."""


class Ending(msgspec.Struct, frozen=True):
    """When a job stopped on this node, and whether it may have been interrupted while it wrote."""

    time_s: float
    is_clean: bool = False
    is_torn: bool = False
    """Whether its files are known or must be assumed to be half written."""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """How much of an output file its holder has, and what identifies that content."""

    path: str = ""
    inode: int = 0
    offset: int = 0
    crc: int = 0


class Copy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The second copy of one job's directory or output."""

    job_id: int
    run: int
    name: str
    """The name of the job's directory, or the one under which `flurm clean` lists the output of a job without any."""
    started_s: float
    holder: str = ""
    ending: Ending | None = None
    is_done: bool = False
    problem: str = ""

    def describe_problem(self) -> str:
        """Return why the copy is not current, or ""."""
        return self.problem


class DirectoryCopy(Copy, frozen=True, kw_only=True, tag="directory"):
    """The copy of a job's directory."""

    rank: int
    digest: str
    is_filled: bool = False
    is_shared: bool = False
    generation: int = 0
    """The holder's number of the latest whole generation from this node, or 0."""
    made_s: float = 0
    changed_s: float = 0
    """When a change was first seen that is in no whole generation yet, or 0."""
    lag: str = ""
    """The problem to report once that is too long ago."""
    earlier: DirectoryCopy | None = None
    """The unfinished copy of an earlier run, until this one has taken over the directory."""
    uid: int | None = None
    """The owner on this node, while the directory may be copied together with others (`short_jobs`)."""

    @property
    def key(self) -> str:
        """The name of the record."""
        return self.name

    def describe_problem(self) -> str:
        """Return why the copy is not current, or ""."""
        return "; ".join(filter(None, [self.lag, self.problem]))

    def with_lag(self, now_s: float, skipped: str | None) -> DirectoryCopy:
        """Return the record after a round. Only the time in which the job runs counts towards `lag`.

        `skipped` is None if the latest generation is outdated, and otherwise a file that it has left out, or "".
        """
        if skipped == "":
            return replace(self, changed_s=0, lag="")
        if self.ending or not self.is_filled:
            return self
        changed_s, lag = self.changed_s or now_s, self.lag
        if now_s - changed_s > BEHIND_S:
            lag = f"{wire.BEHIND}, because {skipped!r} is always being written" if skipped else lag or wire.BEHIND
        return replace(self, changed_s=changed_s, lag=lag)

    @property
    def is_short_job(self) -> bool:
        """Whether its job has succeeded in its first run before any generation was made."""
        return self.uid is not None and not (self.run or self.holder) and bool(self.ending and self.ending.is_clean)

    def report(self) -> wire.DirectoryReport:
        """Return what the controller has to know."""
        return wire.DirectoryReport(
            self.job_id, self.name, self.rank, self.run, self.holder if self.generation else "", self.generation,
            int(self.made_s), self.is_done, self.is_shared, self.describe_problem()[: wire.MAX_TEXT_CHARS],
        )  # fmt: skip


class OutputCopy(Copy, frozen=True, kw_only=True, tag="output"):
    """The copy of a batch script's output."""

    uid: int
    """The owner on this node."""
    positions: dict[str, Position] = {}

    @property
    def key(self) -> str:
        """The name of the record."""
        return record_names(self.job_id).choose(self.name)


AnyCopy = DirectoryCopy | OutputCopy


class Round(msgspec.Struct, frozen=True):
    """The result of an attempt on the copy `before`. `after` is None if there is nothing left to copy."""

    before: AnyCopy
    after: AnyCopy | None
    delay_s: float = 0
    failed_holder: str = ""
    error_number: int = 0


@dataclass
class _Progress:
    due_s: float = 0
    is_busy: bool = False
    failing_since_s: float | None = None
    refused_until_s: dict[str, float] = field(default_factory=dict)


class Ledger:
    """The copies of this node's jobs."""

    def __init__(self, spool_dir: Path) -> None:
        """Load the records in a spool directory."""
        self._directory = spool_dir / RECORDS_DIR
        self.copies: dict[str, AnyCopy] = {copy.key: copy for copy in self._load()}
        self._open = {key: _Progress() for key, copy in self.copies.items() if not copy.is_done}
        self.holders: dict[str, wire.Holder] | None = None
        """The controller's latest list, or None before the first."""
        self._away_since_s: dict[str, float] = {}
        self._directory_keys = {
            copy.job_id: key for key, copy in self.copies.items() if isinstance(copy, DirectoryCopy)
        }
        self._reported: dict[str, tuple[wire.DirectoryReport, float]] = {}
        self._unreported = set(self._directory_keys.values())
        # Finished copies stay until their directories are deleted, so a contact must not have to visit them all.
        self._job_counts, self._holder_counts, self._troubled = Counter[int](), Counter[str](), set[str]()
        for key, copy in self.copies.items():
            self._count(key, copy, 1)

    @property
    def has_work(self) -> bool:
        """Whether any copy is unfinished."""
        return bool(self._open)

    def note_launch(self, launch: StepLaunched, now_s: float) -> None:
        """Start or continue the copies of a job whose step has been launched."""
        job_id, run, name = launch.job_id, launch.run, launch.directory_name
        if launch.is_batch:
            label = name or f"job-{launch.display_id}{OUTPUT_SUFFIX}"
            output = OutputCopy(job_id=job_id, run=run, name=label, started_s=now_s, uid=launch.uid)
            if isinstance(before := self.copies.get(output.key), OutputCopy) and before.job_id == job_id:
                output = replace(output, holder=before.holder, positions=before.positions)
            self._put(output)
        if launch.rank is None:
            return
        known = self.copies.get(name)
        copy = DirectoryCopy(job_id=job_id, run=run, name=name, started_s=now_s, rank=launch.rank, digest=launch.digest)
        if isinstance(known, DirectoryCopy) and known.run >= launch.run:
            if known.run > launch.run or known.ending is None:
                return
            copy = replace(known, ending=None, is_done=False, started_s=now_s)
        elif isinstance(known, DirectoryCopy):
            earlier = known.earlier or (None if known.is_done else known)
            copy = replace(copy, holder=known.holder, earlier=earlier)
        else:
            copy = replace(copy, uid=launch.uid)
        self._put(copy)
        if is_array_task(name) and not (run or known):
            self._open[name].due_s = now_s + SHORT_TASK_S

    def note_end(self, job_id: int, run: int | None, ending: Ending) -> None:
        """Make the last copies of a job that has no step left. `run` is its restart count as Slurm sends it."""
        for key in (*record_names(job_id), self._directory_keys.get(job_id, "")):
            copy = self.copies.get(key)
            if copy and copy.job_id == job_id and copy.ending is None and run in (None, copy.run & 0xFFFF):
                self._put(None if self.holders == {} else replace(copy, ending=ending), key)

    def note_steps(self, job_ids: Collection[int], listed_s: float) -> None:
        """End the jobs that were not running at some time, and whose end this daemon has missed."""
        for copy in [self.copies[key] for key in self._open]:
            if copy.ending is None and copy.job_id not in job_ids and copy.started_s < listed_s:
                self.note_end(copy.job_id, None, Ending(listed_s, is_torn=True))

    def note_holders(self, holders: list[wire.Holder], now_s: float) -> None:
        """Take in the controller's list, and copy again what was on a holder that is gone or has stayed away."""
        self.holders = {holder.name: holder for holder in holders}
        self._away_since_s = {item.name: self._away_since_s.get(item.name, now_s) for item in holders if not item.is_up}
        lost = {
            name for name in self._holder_counts
            if name not in self.holders or now_s - self._away_since_s.get(name, now_s) >= AWAY_S
        }  # fmt: skip
        for key, copy in list(self.copies.items()) if lost or not holders else ():
            if not holders and copy.ending and not copy.holder:
                self._put(None, key)
            elif holders and copy.is_done and copy.holder in lost:
                self._put(replace(copy, is_done=False))

    def note_damage(self, request: wire.SendAgain) -> str | None:
        """Send a copy again that its holder has found damaged, and return its key if this node knows it."""
        for key in [request.name] if request.name else record_names(request.job_id):
            copy = self.copies.get(key)
            if copy and (copy.job_id, copy.holder) == (request.job_id, request.holder):
                self._put(replace(copy, is_done=False, **({} if request.name else {"positions": {}})))
                return key
        return None

    def holders_in_use(self) -> list[str]:
        """Return the nodes that have copies from this one."""
        return sorted(self._holder_counts)[: wire.MAX_REPORTED]

    def due(self, now_s: float) -> Iterator[tuple[AnyCopy, wire.Holder | None]]:
        """Yield the copies that need a round, each with its holder if any node can be that."""
        for key, progress in self._open.items() if self.holders else ():
            if progress.is_busy or now_s < progress.due_s < now_s + AWAY_S:  # The clock may be set back.
                continue
            copy = self.copies[key]
            if (holder := self._choose_holder(copy, progress, now_s)) is None and copy.ending and copy.problem:
                progress.due_s = now_s + RETRY_DELAY_S  # There may be thousands, and a round would find nothing new.
            else:
                yield copy, holder

    def count_ended(self, keys: Iterable[str]) -> int:
        """Return how many of these copies belong to jobs that have stopped."""
        return sum(self.copies[key].ending is not None for key in keys)

    def begin(self, copy: AnyCopy) -> None:
        """Note that a round has begun."""
        self._open[copy.key].is_busy = True

    def finish(self, result: Round, now_s: float) -> None:
        """Take in the result of a round, during which the job may have ended or started again."""
        key, after = result.before.key, result.after
        if (progress := self._open.get(key)) is None:
            return
        current, progress.is_busy = self.copies[key], False
        if (current.job_id, current.run) != (result.before.job_id, result.before.run):
            return
        if current.ending != result.before.ending:
            if after and after.run == current.run:
                self._put(replace(after, ending=current.ending, started_s=current.started_s, is_done=False))
            return
        self._put(after, key)
        progress.due_s = now_s + result.delay_s
        if not result.failed_holder:
            progress.failing_since_s = None
            return
        progress.failing_since_s = progress.failing_since_s or now_s
        may_return = result.error_number == errno.EHOSTUNREACH and result.failed_holder == current.holder
        if not may_return or now_s - progress.failing_since_s >= UNREACHABLE_S:
            progress.refused_until_s[result.failed_holder] = now_s + REFUSED_S

    def build_report(self, node: str, now_s: float) -> wire.CopyReport:
        """Return the report for the controller. A new generation alone is reported only now and then."""
        directories = []
        for key in list(self._unreported):
            copy = self.copies.get(key)
            if not (isinstance(copy, DirectoryCopy) and copy.is_filled):
                self._unreported.discard(key)
                continue
            report, (last, last_s) = copy.report(), self._reported.get(key, (None, 0.0))
            is_routine = last and last == replace(report, generation=last.generation, made_s=last.made_s)
            if report == last:
                self._unreported.discard(key)
            elif not is_routine or abs(now_s - last_s) >= REPORT_INTERVAL_S:
                directories.append(report)
        are_all_up = all(map(self._is_up, self._holder_counts))
        doubtful = (self.copies[key] for key in (sorted({*self._open, *self._troubled}) if are_all_up else self.copies))
        reasons = {copy.job_id: text for copy in doubtful if (text := self._why_single(copy, now_s))}
        reason = max(reasons.items(), default=(0, ""))[1][: wire.MAX_TEXT_CHARS]
        return wire.CopyReport(node, directories[: wire.MAX_REPORTED], len(self._job_counts), len(reasons), reason)

    def note_reported(self, report: wire.CopyReport, now_s: float) -> None:
        """Note that a controller has a report."""
        self._reported |= {item.name: (item, now_s) for item in report.directories if item.name in self.copies}

    def _why_single(self, copy: AnyCopy, now_s: float) -> str:
        if problem := copy.describe_problem():
            return problem
        if copy.holder and not self._is_up(copy.holder):
            return f"the copy is on {copy.holder}, which is down"
        is_late = not (copy.holder or copy.is_done) and now_s - copy.started_s > LATE_S
        return "the first copy is not complete" if is_late and getattr(copy, "is_filled", True) else ""

    def _is_up(self, holder: str) -> bool:
        return bool(self.holders and holder in self.holders and self.holders[holder].is_up)

    def _count(self, key: str, copy: AnyCopy, change: int) -> None:
        """Add a copy to the totals, or with -1 take it out."""
        _add(self._job_counts, copy.job_id, change)
        if copy.holder:
            _add(self._holder_counts, copy.holder, change)
        if change > 0 and copy.describe_problem():
            self._troubled.add(key)
        else:
            self._troubled.discard(key)

    def _choose_holder(self, copy: AnyCopy, progress: _Progress, now_s: float) -> wire.Holder | None:
        up = [holder for holder in (self.holders or {}).values() if holder.is_up]
        usable = [holder for holder in up if progress.refused_until_s.get(holder.name, 0) <= now_s]
        return min(usable, key=lambda holder: holder.name != copy.holder, default=None)

    def _put(self, copy: AnyCopy | None, key: str = "") -> None:
        key = copy.key if copy else key
        if copy == (known := self.copies.get(key)):
            return
        for counted, change in ((known, -1), (copy, 1)):
            if counted:
                self._count(key, counted, change)
        if copy is None:
            assert known is not None
            del self.copies[key]
            self._open.pop(key, None)
            self._reported.pop(key, None)
            if self._directory_keys.get(known.job_id) == key:
                del self._directory_keys[known.job_id]
        else:
            self.copies[key] = copy
            if isinstance(copy, DirectoryCopy):
                self._directory_keys[copy.job_id] = key
                self._unreported.add(key)
            if copy.is_done:
                self._open.pop(key, None)
            else:
                self._open.setdefault(key, _Progress()).due_s = 0
        if self.holders != {} or (known and known.holder):  # A single machine spends nothing on its short jobs.
            self._save(key, copy)

    def _save(self, key: str, copy: AnyCopy | None) -> None:
        with contextlib.suppress(OSError):  # On a full disk, only a restart of the daemon loses track of the copy.
            if copy is None:
                (self._directory / key).unlink()
            else:
                self._directory.mkdir(0o700, exist_ok=True)
                spool.write_record(self._directory, key, msgspec.to_builtins(copy))

    def _load(self) -> Iterator[AnyCopy]:
        for path in self._directory.glob("[!.]*"):
            with contextlib.suppress(OSError, msgspec.ValidationError):  # A power failure has truncated it.
                yield msgspec.convert(spool.read_record(self._directory, path.name), AnyCopy)


def _add(counts: Counter[Any], key: object, change: int) -> None:
    counts[key] += change
    if not counts[key]:
        del counts[key]
