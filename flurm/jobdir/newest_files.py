"""The search for the newest whole files of one rank of a job, on every machine that may have them.

A directory belongs to a rank of the job. This node's is chosen at once if it is the newest of its rank and known to be
on disk. Otherwise the nodes of the earlier runs and all holders of copies are asked. The order is:

1. the files of a later run before those of an earlier one;
2. of one run, this node's directory, the last copy, its directory on another node, and then the copies before its end;
3. last of all, this node's directory if it may have lost data, unless the copy is far behind it.

`whole_saves` then chooses the instant.
"""

import math
import posixpath
import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.client.connection import ControllerClient
from flurm.client.cp import whole_saves
from flurm.client.cp.job_source import JobSource
from flurm.client.cp.places import ClientNodes, Located, Place, open_copy
from flurm.client.cp.transfer import open_local
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.output.copy_source import describe_age
from flurm.trees.calls import CopyError
from flurm.trees.instants.verdict import RunEnd
from flurm.trees.listing import Verdict
from flurm.trees.live import LiveTree
from flurm.trees.messages import Found
from flurm.trees.source import Selection, read_file
from flurm.unpacking import job_tree, verdict_records, watch_records
from protocol import job_directory as names
from protocol.job_copies import BEHIND, DirectoryPlace, GetJobCopies, JobCopies

CONTROLLER_TIMEOUT_S, HOLDER_TIMEOUT_S, RETRY_DELAY_S = 600.0, 60.0, 1.0


class Position(NamedTuple):
    """The part that this node plays in a job."""

    job_id: int
    node: str
    rank: int
    outputs: Collection[str] = ()
    """The absolute paths of the job's output, which each node keeps for the runs that it had."""

    def list_outputs_in(self, directory: Path) -> list[str]:
        """Return the paths of the output that lies in the job's directory."""
        relative = (posixpath.relpath(path, directory) for path in self.outputs)
        return [path for path in relative if not path.startswith("..")]


class Candidate(NamedTuple):
    """A directory or a copy with the files of a run."""

    run: int
    is_final: bool
    preference: float
    located: Located

    @property
    def is_empty(self) -> bool:
        """Whether it is the copy of a first run that was lost before any file was copied."""
        return self.located.copy is not None and not self.located.copy.head.latest_pages


def is_newest(copies: JobCopies, position: Position, marker: bytes) -> bool:
    """Return whether the directory on this node, which has this marker, has the newest files of its rank."""
    if (newest := _find_rank(copies, position)) is None or newest.is_shared:
        return marker != names.RESTORING
    if (run := names.run_in_marker(marker)) is None:  # The job may have deleted or overwritten the marker.
        return newest.node == position.node and marker not in (names.UNPACKING, names.RESTORING)
    nodes = copies.nodes_of_runs.get(run)
    if nodes is None:
        return run >= newest.run and newest.node == position.node
    # If that run did not use this node, the directory is on shared storage.
    return run >= newest.run and (position.node not in nodes or nodes.index(position.node) == position.rank)


def _find_rank(copies: JobCopies, position: Position) -> DirectoryPlace | None:
    return next((item for item in copies.directories if item.rank == position.rank), None)


class Search:
    """The search for one run's directory. Methods raise CommandError, CopyError, OSError or RpcError."""

    def __init__(self, controller: ControllerClient, position: Position, directory: Path, marker: bytes) -> None:
        """Ask the controller where the job's files are. `marker` is what this node's directory says."""
        self._controller, self._position, self._directory, self._marker = controller, position, directory, marker
        self._nodes, self._selection = ClientNodes(controller), Selection.of_file(str(directory))
        self._copies, self._damage = self._ask_controller(), set[str]()
        self.own_run = names.run_in_marker(marker)
        """The run that has left the files on this node, if that is known."""
        if self.own_run is None and marker not in (names.UNPACKING, names.RESTORING):
            self.own_run = watch_records.read_run(directory)
        self.is_doubted = self._may_lack_data()
        """Whether this node went down, or lost its run, before its directory was known to be on disk."""

    def is_own(self, located: Located) -> bool:
        """Return whether some files are this node's directory."""
        return located.copy is None and located.place.node == self._position.node

    def choose(self, *, has_files: bool) -> Located | None:
        """Return the files to start from, or None for the snapshot. `has_files` is about this node's directory."""
        is_own_newest = has_files and is_newest(self._copies, self._position, self._marker)
        if is_own_newest and not self.is_doubted:
            return self._choose_own(verdict_records.read_verdict(self._directory))
        candidates = self._await_candidates()
        best = next((each for each in candidates if not each.is_empty), None)
        has_own = is_own_newest or (has_files and self._has_had_this_rank())
        if has_own and self.is_doubted and (best is None or (is_own_newest and self._is_copy_far_behind())):
            return self._choose_doubted()
        if has_own and not self.is_doubted and (best is None or (self.own_run or 0) >= best.run):
            return self._say_how_old(self._choose_own(verdict_records.read_verdict(self._directory)))
        if best is None:
            self._check_fresh_start(has_empty_copy=bool(candidates))
            return None
        chosen = whole_saves.choose_instant(best.located, self._selection)
        return None if chosen.copy and not chosen.copy.head.latest_pages else chosen

    def choose_again(self, failed: Located) -> Located:
        """Return the newest files after some could not be read, from another machine if one has them too."""
        candidates = [each for each in self._await_candidates() if not each.is_empty]
        newest = [each.located for each in candidates if each[:2] == candidates[0][:2]]
        elsewhere = [each for each in newest if _name_machine(each) != _name_machine(failed)]
        return whole_saves.choose_instant([*elsewhere, *newest][0], self._selection) if newest else failed

    def explain_fresh_start(self) -> str:
        """Return the notice for a run that starts from the snapshot."""
        newest = _find_rank(self._copies, self._position)
        afresh = f"this run starts from the snapshot on {self._position.node}"
        if newest is None and not self._copies.nodes_of_runs:  # The earlier runs found no room.
            return ""
        if newest is None or newest.is_shared:
            return f"{afresh}, because the directory of the earlier runs has no copy"
        if newest.is_holder_up and not newest.is_given_up:
            return f"{afresh}, because {_describe(newest)} was lost before any file was copied"
        return f"{afresh}, because no copy of {_describe(newest)} can be reached"

    def advise(self) -> str:
        """Return what the owner can do if the files cannot be had."""
        return f"to start afresh, submit the job again with `flurm retry {self._position.job_id}`"

    def _may_lack_data(self) -> bool:
        record, newest = verdict_records.read(self._directory), _find_rank(self._copies, self._position)
        if (record and record.is_synced) or (newest and newest.is_shared):
            return False
        watched = watch_records.read(self._directory)
        has_restarted = watched is not None and watched.boot != watch_records.identify_boot()
        return has_restarted or self.own_run in self._copies.lost_runs

    def _is_copy_far_behind(self) -> bool:
        newest = _find_rank(self._copies, self._position)
        return newest is not None and newest.problem.startswith(BEHIND)

    def _has_had_this_rank(self) -> bool:
        return self.own_run is not None and self._list_nodes_by_run().get(self.own_run) == self._position.node

    def _list_nodes_by_run(self) -> dict[int, str]:
        rank = self._position.rank
        known = {run: nodes[rank] for run, nodes in self._copies.nodes_of_runs.items() if rank < len(nodes)}
        return known | {place.run: place.node for place in self._copies.directories if place.rank == rank}

    def _to_place(self, node: str) -> Place:
        position = self._position
        return Place(self._nodes, position.job_id, node, self._directory.name, str(self._directory), position.rank)

    def _choose_own(self, verdict: Verdict) -> Located:
        """Return this node's directory, or the copy with what its cut save has replaced, which is worth a wait."""
        place, newest = self._to_place(self._position.node), _find_rank(self._copies, self._position)
        if verdict.cut and not verdict.is_new and newest and newest.is_holder_up:
            _repeat_until(lambda: bool(place.find_copies()))
        own = Located(place, JobSource(open_local(self._directory), place.root), Found(verdict=verdict))
        return whole_saves.choose_instant(own, self._selection)

    def _choose_doubted(self) -> Located:
        """Return this node's directory as one whose run has died in its last write."""
        end, outputs = RunEnd(time.time(), [self._find_last_write_s()]), self._position.list_outputs_in(self._directory)
        return self._choose_own(verdict_records.judge_files(self._directory, self.own_run or 0, end, outputs).verdict)

    def _say_how_old(self, own: Located) -> Located:
        age = describe_age(self._find_last_write_s())
        notice = f"no newer files can be reached than those of run {(self.own_run or 0) + 1}, last written {age}"
        return own._replace(notice="; ".join(filter(None, [notice, own.notice])))

    def _find_last_write_s(self) -> float:
        files = (entry for entry in job_tree.open_own_files(self._directory).walk() if entry.has_content)
        return max((file.mtime_ns for file in files), default=0) / 1e9

    def _await_candidates(self) -> list[Candidate]:
        """Look for the job's files until those that the controller expects are among them, or time is up."""
        candidates: list[Candidate] = []

        def look() -> bool:
            self._copies = self._ask_controller()  # After a short run, it may learn of that only now.
            candidates[:] = sorted(self._list_candidates(), key=lambda each: each[:3], reverse=True)
            return self._are_complete(candidates)

        _repeat_until(look)
        return candidates

    def _are_complete(self, candidates: list[Candidate]) -> bool:
        newest = _find_rank(self._copies, self._position)
        if newest is None or any(each.is_final and each.run >= newest.run for each in candidates):
            return True
        holders = {each.located.copy.holder for each in candidates if each.located.copy}
        awaits_holder = newest.is_holder_up and newest.holder not in holders and not newest.is_given_up
        return not (awaits_holder or (newest.is_being_copied and newest.node != self._position.node))

    def _list_candidates(self) -> Iterator[Candidate]:
        nodes_by_run = self._list_nodes_by_run()
        places = [self._to_place(node) for node in sorted({*nodes_by_run.values()})]
        for copy in {copy.holder: copy for place in places for copy in place.find_copies(self._damage.add)}.values():
            labels = copy.head.labels
            located = open_copy(self._to_place(labels["node"]), copy, self._selection)
            yield Candidate(labels["run"], bool(labels.get("is_final")), copy.head.updated_s, located)
        for place in places:
            directory = None if place.node == self._position.node else self._find_directory(place)
            if directory and nodes_by_run.get(directory.run) == place.node:  # It may have had another rank since.
                yield directory

    def _find_directory(self, place: Place) -> Candidate | None:
        if not self._nodes.find_holders(place.node).is_origin_up:
            return None
        source = JobSource(LiveTree(place.call), place.root)
        try:
            found = source.find(self._selection)
            run = names.run_in_marker(read_file(source, names.MARKER_NAME, 256)[1])
        except CommandError, CopyError:  # The node has lost it, or has just gone down.
            return None
        is_usable = run is not None and not (found.is_doubted or found.is_in_use)
        return Candidate(run or 0, True, -math.inf, Located(place, source, found)) if is_usable else None

    def _check_fresh_start(self, *, has_empty_copy: bool) -> None:
        """Raise CommandError if the job's files may still be somewhere, and its owner has not given them up."""
        newest = _find_rank(self._copies, self._position)
        if newest is None or newest.is_shared or newest.is_given_up or has_empty_copy:
            return
        if self._damage:
            raise CommandError(f"cannot read the copy of {_describe(newest)} on {min(self._damage)}; {self.advise()}")
        if newest.holder:
            raise CommandError(f"cannot reach the copy of {_describe(newest)} on {newest.holder}; {self.advise()}")
        if newest.node != self._position.node:
            raise CommandError(f"{_describe(newest)} has no copy; {self.advise()}")

    def _ask_controller(self) -> JobCopies:
        deadline_s = time.monotonic() + CONTROLLER_TIMEOUT_S
        while True:
            try:
                return ask(self._controller.request, GetJobCopies(self._position.job_id))
            except RpcError as error:
                if not error.is_transient or time.monotonic() > deadline_s:
                    raise
            time.sleep(RETRY_DELAY_S)


def _repeat_until(is_done: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + HOLDER_TIMEOUT_S
    while not is_done() and time.monotonic() < deadline_s:
        time.sleep(RETRY_DELAY_S)


def _describe(newest: DirectoryPlace) -> str:
    return f"the directory of run {newest.run + 1} on {newest.node}"


def _name_machine(located: Located) -> str:
    return located.copy.holder if located.copy else located.place.node
