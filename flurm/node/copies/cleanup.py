"""Listing and deleting the copies of jobs' files that this node holds, for `flurm clean` and `job_directory_days`.

A copy is deleted only after the leader has confirmed that its job has finished.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple

from flurm.node.copies.output_store import OutputStore
from flurm.node.daemon.allocation_check import JobPhase
from flurm.node.output_records import OUTPUT_SUFFIX
from flurm.trees.store import Store
from protocol.directory_cleanup import Directory, Reply, Request
from protocol.job_directory import job_of_directory

TIME_LIMIT_S = 10.0
PAGE_COPIES = 5000
"""Each page of a listing has to read the headers of all output files, whose names do not show their jobs."""
_NO_CONTROLLER = Reply(error="no controller tells it which jobs have finished")


class _Part(NamedTuple):
    """The copy of one directory or output file."""

    job_id: int
    size: int
    updated_s: float
    is_final: bool
    remove: Callable[[], None]


class CopyCleaner(NamedTuple):
    """The copies on this node. Methods raise OSError."""

    directories: Store
    outputs: OutputStore
    query_phase: Callable[[int], JobPhase | None]
    list_phases: Callable[[Collection[int]], dict[int, JobPhase]]

    def answer(self, request: Request, is_owner: Callable[[str], bool]) -> Reply:
        """Do as much of a request as the time allows, on the copies for whose owners `is_owner` is true."""
        if request.delete:
            return self._delete(request.delete, self._find(is_owner, set(request.delete).__contains__))
        limit = math.inf if request.job_ids else PAGE_COPIES + 1
        return self._list(request, self._find(is_owner, lambda name: name > request.after, limit))

    def remove_expired(self, keep_s: int, now_s: float) -> None:
        """Delete the copies that have not changed for `keep_s`, if the controllers have purged their jobs."""
        for parts in self._find(lambda owner: True, lambda name: True).values():
            has_expired = now_s - max(part.updated_s for part in parts) >= keep_s
            if has_expired and self.query_phase(parts[0].job_id) is JobPhase.PURGED:
                for part in parts:
                    part.remove()

    def _find(
        self, is_owner: Callable[[str], bool], is_wanted: Callable[[str], bool], limit: float = math.inf
    ) -> dict[str, list[_Part]]:
        """Return the copies with the wanted names, but of the directories only the first `limit`."""
        found = defaultdict[str, list[_Part]](list)
        for name in self.directories.names():
            if len(found) >= limit:
                break
            is_read = name.startswith("job-") and is_wanted(name.rpartition(".")[0])
            if is_read and (head := self.directories.intact_head(name)) and is_owner(head.owner):
                job_id, is_final = head.labels["job_id"], head.labels.get("is_final", False)
                remove = partial(self.directories.remove, name)
                part = _Part(job_id, head.size, self.directories.changed_s(name, head), is_final, remove)
                found[name.rpartition(".")[0]].append(part)
        for header in self.outputs.headers():
            if is_wanted(header.name) and is_owner(header.owner):
                remove = partial(self.outputs.remove, header)
                found[header.name].append(_Part(header.job_id, header.size, header.updated_s, header.is_final, remove))
        return found

    def _list(self, request: Request, found: dict[str, list[_Part]]) -> Reply:
        job_ids, listed, deadline_s = set(map(str, request.job_ids)), list[Directory](), time.monotonic() + TIME_LIMIT_S
        names = sorted(
            name
            for name, parts in found.items()
            if not job_ids or job_ids & {str(parts[0].job_id), job_of_directory(name).partition("_")[0]}
        )
        page = {name: found[name] for name in names[:PAGE_COPIES]}
        # A job with a directory may be waiting for its next run, which must show.
        final = {name for name in page if name.endswith(OUTPUT_SUFFIX) and all(part.is_final for part in page[name])}
        phases = self.list_phases({parts[0].job_id for name, parts in page.items() if name not in final})
        for name, parts in page.items():
            if listed and time.monotonic() > deadline_s:
                break
            job_id = parts[0].job_id
            if (
                phase := JobPhase.FINISHED if name in final else phases.get(job_id) or self.query_phase(job_id)
            ) is None:
                return _NO_CONTROLLER
            ended_s = None if phase is JobPhase.ACTIVE else max(part.updated_s for part in parts)
            listed.append(Directory(name, job_id, ended_s, sum(part.size for part in parts), is_copy=True))
        return Reply(listed, is_last=len(listed) == len(names))

    def _delete(self, names: list[str], found: dict[str, list[_Part]]) -> Reply:
        outcomes, deadline_s = [], time.monotonic() + TIME_LIMIT_S
        phases = self.list_phases({parts[0].job_id for parts in found.values()})
        for name in names:
            parts = found.get(name, [])
            phase = phases.get(parts[0].job_id) or self.query_phase(parts[0].job_id) if parts else JobPhase.PURGED
            if phase is None:
                return _NO_CONTROLLER
            for part in () if phase is JobPhase.ACTIVE else parts:
                part.remove()
            refusal = "the job has not finished" if phase is JobPhase.ACTIVE else ""
            outcomes.append(Directory(name, 0, error=refusal))
            if time.monotonic() > deadline_s:
                break
        return Reply(outcomes)
