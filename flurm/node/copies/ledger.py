"""The files that this node has to copy, their holders, and the decisions when and where to send it.

The spool has a record of each copy, which outlives the job so that a lost holder can be replaced. Rounds are
scheduled by the monotonic clock. `Ledger` does no I/O except on these records, and belongs to one thread.
"""

import contextlib
import errno
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from flurm.node import spool
from flurm.node.copies import durability, states
from flurm.node.copies.states import Copy, DirectoryCopy, Effect, Ending, Stage
from flurm.node.daemon.messages import StepLaunched
from flurm.node.output_records import OUTPUT_SUFFIX, record_names
from protocol import job_copies as wire
from protocol.job_directory import is_array_task

RECORDS_DIR = "copied"
UNREACHABLE_S, REFUSED_S, AWAY_S = 15.0, 30.0, 600.0
"""How long a holder may fail to answer, how long it is then skipped, and when an ended job gets another."""
RETRY_DELAY_S, LATE_S, REPORT_INTERVAL_S = 2.0, 30.0, 30.0
SHORT_TASK_S = 2.0
"""How long the first run of an array task goes without a watcher, in case it ends by then."""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """How much of an output file its holder has, and what identifies that content."""

    path: str = ""
    inode: int = 0
    offset: int = 0
    crc: int = 0


class OutputCopy(Copy, frozen=True, kw_only=True, tag="output"):
    """The copy of a batch script's output."""

    uid: int
    """The owner on this node."""
    positions: dict[str, Position] = {}
    is_done: bool = False

    @property
    def key(self) -> str:
        """The name of the record."""
        return record_names(self.job_id).choose(self.name)


AnyCopy = DirectoryCopy | OutputCopy


class Round(msgspec.Struct, frozen=True):
    """The result of an attempt on the copy `before`. For output, it is the new record, or None for none."""

    before: AnyCopy
    result: states.Event | OutputCopy | None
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
        self.copies: dict[str, AnyCopy] = {copy.key: copy for copy in load_copies(spool_dir)}
        self.effects: list[tuple[DirectoryCopy, Effect]] = []
        """The effects that the caller has yet to perform, each with the state that calls for it."""
        self.held_alone: dict[int, str] = {}
        """The jobs of other nodes whose files only this one has, each with the reason."""
        self.held_for_others: list[wire.JobFiles] = []
        """The copies of other nodes' directories that the controller has yet to be told of."""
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
        for key, known in durability.list_unsynced(spool_dir).items():
            if known is durability.Durability.DOUBTED:
                self._advance(key, states.Restarted())

    @property
    def has_work(self) -> bool:
        """Whether any copy is unfinished."""
        return bool(self._open)

    @property
    def holds_news(self) -> bool:
        """Whether there is anything to report about the files of other nodes."""
        return bool(self.held_alone or self.held_for_others)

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
        copy = DirectoryCopy(
            job_id=job_id,
            run=run,
            name=name,
            started_s=now_s,
            rank=launch.rank,
            digest=launch.digest,
            stage=Stage.FILLING,
            uid=launch.uid,
        )
        if name in self.copies:
            self._advance(name, states.Launched(copy))
            return
        self._put(copy)
        if is_array_task(name) and not run:
            self._open[name].due_s = now_s + SHORT_TASK_S

    def note_end(self, job_id: int, run: int | None, ending: Ending) -> None:
        """Make the last copies of a job that has no step left. `run` is its restart count as Slurm sends it."""
        for key in (*record_names(job_id), self._directory_keys.get(job_id, "")):
            copy = self.copies.get(key)
            if not (copy and copy.job_id == job_id and copy.ending is None and run in (None, copy.run & 0xFFFF)):
                continue
            if isinstance(copy, DirectoryCopy):
                self._advance(key, states.Deleted() if self.holders == {} else states.Stopped(ending))
            else:
                self._put(None if self.holders == {} else replace(copy, ending=ending), key)

    def note_steps(self, job_ids: Collection[int], listed_s: float) -> None:
        """End the jobs that were not running at some time, and whose end this daemon has missed."""
        for copy in [self.copies[key] for key in self._open]:
            if copy.ending is None and copy.job_id not in job_ids and copy.started_s < listed_s:
                self.note_end(copy.job_id, None, Ending(0, is_torn=True))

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
                self._advance(key, states.Deleted())
                self._put(None, key)
            elif holders and copy.is_done and copy.holder in lost:
                self._send_again(copy)

    def note_damage(self, request: wire.SendAgain) -> str | None:
        """Send a copy again that its holder has lost or found damaged, and return its key if this node knows it."""
        for key in [request.name] if request.name else record_names(request.job_id):
            copy = self.copies.get(key)
            if copy and (copy.job_id, copy.holder) == (request.job_id, request.holder):
                self._send_again(copy)
                return key
        return None

    def holders_in_use(self) -> list[str]:
        """Return the nodes that have copies from this one."""
        return sorted(self._holder_counts)[: wire.MAX_REPORTED]

    def due(self, now_s: float) -> Iterator[tuple[AnyCopy, wire.Holder | None]]:
        """Yield the copies that need a round, each with its holder if any node can be that."""
        for key, progress in self._open.items() if self.holders else ():
            if progress.is_busy or now_s < progress.due_s:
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
        key, outcome = result.before.key, result.result
        if (progress := self._open.get(key)) is None:
            return
        current, progress.is_busy = self.copies[key], False
        if (current.job_id, current.run) != (result.before.job_id, result.before.run):
            return
        has_changed = current.ending != result.before.ending
        if isinstance(outcome, OutputCopy) and has_changed:
            self._put(replace(outcome, ending=current.ending, started_s=current.started_s, is_done=False))
        elif isinstance(outcome, OutputCopy | None):
            self._put(current if has_changed else outcome, key)
        elif not (has_changed and isinstance(outcome, states.Absent | states.Failed)):  # That may no longer hold.
            self._advance(key, outcome)
        progress.due_s = 0 if has_changed else now_s + result.delay_s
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
        singles = [(copy, text) for copy in doubtful if (text := self._why_single(copy, now_s))]
        reasons = self.held_alone | {copy.job_id: text for copy, text in singles}
        reason = max(reasons.items(), default=(0, ""))[1][: wire.MAX_TEXT_CHARS]
        jobs, held = len(self._job_counts) + len(self.held_alone), self.held_for_others[: wire.MAX_REPORTED]
        named = _choose_reported_jobs(reasons, {copy.job_id: copy.name for copy, _ in singles})
        first, more = named[: wire.MAX_NAMED_JOBS], named[wire.MAX_NAMED_JOBS :]
        return wire.CopyReport(node, directories[: wire.MAX_REPORTED], jobs, len(reasons), reason, first, held, more)

    def note_reported(self, report: wire.CopyReport, now_s: float) -> None:
        """Note that a controller has a report."""
        self.held_for_others = [files for files in self.held_for_others if files not in report.held]
        self._reported |= {item.name: (item, now_s) for item in report.directories if item.name in self.copies}

    def _advance(self, key: str, event: states.Event) -> None:
        if not isinstance(copy := self.copies.get(key), DirectoryCopy):
            return
        after, effects = states.advance(copy, event)
        self._put(after, key)
        self.effects += [(after or copy, effect) for effect in effects]
        if Effect.LOOK in effects:
            self._open[key].due_s = 0

    def _send_again(self, copy: AnyCopy) -> None:
        if isinstance(copy, DirectoryCopy):
            self._advance(copy.key, states.HolderLost())
        else:
            self._put(replace(copy, is_done=False, positions={}))

    def _why_single(self, copy: AnyCopy, now_s: float) -> str:
        if isinstance(copy, DirectoryCopy) and copy.stage is Stage.DOUBTED and copy.generation:
            return ""  # Its holder knows how many copies there are.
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


def _choose_reported_jobs(job_ids: Iterable[int], copy_names: dict[int, str]) -> list[int]:
    """Return as many jobs as a report has room for. Every job and array comes before the further tasks of any array."""
    by_array = defaultdict[str | int, list[int]](list)
    for job_id in sorted(job_ids):
        name = copy_names.get(job_id, "")
        by_array[name.partition("_")[0] if is_array_task(name) else job_id].append(job_id)
    firsts = [members[0] for members in by_array.values()]
    further = [job_id for members in by_array.values() for job_id in members[1:]]
    if len(firsts) > wire.MAX_REPORTED:  # The arrays of other nodes are unknown here, so keep what lies around them.
        del firsts[wire.MAX_REPORTED // 2 : -wire.MAX_REPORTED // 2]
    return [*firsts, *further][: wire.MAX_REPORTED]


def load_copies(spool_dir: Path) -> Iterator[AnyCopy]:
    """Yield the copies that a spool records."""
    return filter(None, (load_copy(spool_dir, path.name) for path in (spool_dir / RECORDS_DIR).glob("[!.]*")))


def load_copy(spool_dir: Path, key: str) -> AnyCopy | None:
    """Return one record, or None if there is none or a power failure has truncated it."""
    with contextlib.suppress(OSError, msgspec.ValidationError):
        if record := spool.read_record(spool_dir / RECORDS_DIR, key):
            copy: AnyCopy = msgspec.convert(_with_stage(record), AnyCopy)
            return replace(copy, started_s=0)  # The time may be from another boot.
    return None


def _with_stage(record: dict[str, Any]) -> dict[str, Any]:
    """Return a record with the stage that the flags of release 0.4.0 stand for."""
    if "stage" in record:
        return record
    if record.get("is_done"):
        stage = Stage.SHARED if record.get("is_shared") else Stage.COPIED
    elif record.get("is_filled"):
        stage = Stage.STOPPED if record.get("ending") else Stage.RUNNING
    else:
        stage = Stage.UNSEEN if record.get("ending") else Stage.FILLING
    return record | {"stage": stage, "earlier": record.get("earlier") and _with_stage(record["earlier"])}


def _add(counts: Counter[Any], key: object, change: int) -> None:
    counts[key] += change
    if not counts[key]:
        del counts[key]
