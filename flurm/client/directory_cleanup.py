"""Listing and deleting a user's job directories on the nodes, for `flurm clean` (`protocol.directory_cleanup`)."""

import os
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple, get_args

from msgspec import UNSET
from msgspec.structs import replace

from flurm.client import users
from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.errors import CommandError
from flurm.client.job_targets import parse_job_target
from flurm.util.terminal_text import sanitize_text
from flurm.util.threads import create_thread_pool
from protocol.directory_cleanup import MAX_DIRECTORIES, CacheVariable, Directory, Reply, Request, UvCache
from protocol.extensions import CleanDirectories
from protocol.job_directory import job_of_directory

MAX_CONCURRENT_NODES = 32
MAX_LISTED = 1_000_000
"""The limit on the directories of one node."""
MAX_ROUNDS = 60
"""The limit on the requests that the deletion of one large directory may take."""


class Found(NamedTuple):
    """A job directory, and the nodes that share it."""

    directory: Directory
    nodes: list[str]

    @property
    def job(self) -> str:
        """The job's ID as users write it, such as 12 or 12_3."""
        return job_of_directory(self.directory.name)

    @property
    def exists(self) -> bool:
        """Whether there is more than the nodes' record of it."""
        return bool(self.directory.identity) or self.directory.is_partial or self.directory.is_copy


class Nodes:
    """A user's directories on some nodes. What fails is passed to `fail`, and the rest goes on."""

    def __init__(
        self,
        controller: ControllerClient,
        names: Iterable[str],
        uid: int,
        fail: Callable[[str], None],
        *,
        for_copies: bool = False,
        measures_uv_cache: bool = False,
    ) -> None:
        """Prepare to ask the nodes with these names, about their own directories or the copies that they hold."""
        self._for_copies = for_copies
        self.answering: list[str] = []
        """The nodes that have listed all of their directories."""
        self.uv_caches: dict[str, UvCache] = {}
        """The user's cache on each node, after `find` with `measures_uv_cache`."""
        # Jobs inherit these variables, except from a computer outside the cluster.
        is_inherited = controller.session is None and uid == controller.uid
        variables: dict[CacheVariable, str] = {
            name: path
            for name in get_args(CacheVariable)
            if is_inherited and (path := os.environ.get(name, ""))[:1] == "/"
        }
        self._uv_variables = variables if measures_uv_cache else UNSET
        self._ends, self._uid, self._fail = {name: NodeFiles(controller, name) for name in names}, uid, fail
        self._user = users.find_name(uid) or UNSET

    def find(self, names: Sequence[str] = ()) -> list[Found]:
        """Return the directories in the order of their jobs. Raises RpcError for an invalid name.

        With `names`, as for `select_named`, the nodes need not measure those of other jobs.
        """
        jobs = (job_of_directory(name) if name.startswith("job-") else name for name in names)
        job_ids = sorted({parse_job_target(job).job_id for job in jobs})
        list_on = partial(self._list, job_ids if len(job_ids) <= MAX_DIRECTORIES else [])
        found: dict[tuple[str, str], Found] = {}
        for node, directory in self._on_each(self._ends, list_on):
            found.setdefault(
                (directory.name, node if directory.is_copy else directory.identity), Found(directory, [])
            ).nodes.append(node)
        return sort_by_job(found.values())

    def delete(self, chosen: Sequence[Found]) -> list[Found]:
        """Delete directories, and return those that are gone."""
        errors: dict[tuple[str, str], str] = {}
        # One node deletes a shared directory. The others then only drop their records.
        for turn in (slice(1), slice(1, None)):
            names = defaultdict[str, list[str]](list)
            for item in chosen:
                for node in item.nodes[turn]:
                    names[node].append(item.directory.name)
            outcomes = self._on_each(names, partial(self._delete, names))
            errors |= {(node, outcome.name): outcome.error for node, outcome in outcomes}
        kind = "copy" if self._for_copies else "directory"
        for (node, name), error in errors.items():
            if error:
                self._fail(
                    sanitize_text(f"cannot delete the {kind} of job {job_of_directory(name)} on {node}: {error}")
                )
        return [item for item in chosen if all(errors.get((node, item.directory.name)) == "" for node in item.nodes)]

    def _on_each(
        self, nodes: Iterable[str], work: Callable[[str], Iterator[Directory]]
    ) -> Iterator[tuple[str, Directory]]:
        def collect(node: str) -> tuple[list[Directory], str]:
            results: list[Directory] = []
            try:
                results.extend(work(node))
            except NodeOffError as error:
                return results, f"left out {error}"
            except NoDirectoryError:
                return results, f"left out node {node}, which runs Slurm's slurmd"
            except CommandError as error:
                return results, str(error)
            return results, ""

        with create_thread_pool("asks nodes for job directories", MAX_CONCURRENT_NODES) as pool:
            for node, (results, failure) in zip(nodes, pool.map(collect, nodes), strict=True):
                if failure:
                    self._fail(failure)
                yield from ((node, result) for result in results)

    def _list(self, job_ids: list[int], node: str) -> Iterator[Directory]:
        after, count = "", 0
        while True:
            reply = self._ask(node, Request(after, job_ids=job_ids, uv_variables=self._uv_variables))
            yield from reply.directories
            if reply.uv_cache is not UNSET:
                self.uv_caches[node] = reply.uv_cache
            if reply.is_last:
                self.answering.append(node)
                return
            if not reply.directories or (count := count + len(reply.directories)) > MAX_LISTED:
                raise CommandError(f"node {node}: the listing stops after {count:,} directories")
            after = reply.directories[-1].name

    def _delete(self, names: dict[str, list[str]], node: str) -> Iterator[Directory]:
        remaining, rounds = dict.fromkeys(names[node]), 0
        while remaining:
            reply = self._ask(node, Request(delete=list(islice(remaining, MAX_DIRECTORIES))))
            outcomes = {outcome.name: outcome for outcome in reply.directories if outcome.name in remaining}
            if (rounds := 0 if outcomes else rounds + 1) == MAX_ROUNDS:
                raise CommandError(f"node {node} has not finished deleting {next(iter(remaining))}; try again")
            for name, outcome in outcomes.items():
                del remaining[name]
                yield outcome

    def _ask(self, node: str, request: Request) -> Reply:
        request = replace(request, user=self._user, for_copies=self._for_copies)
        reply = self._ends[node].ask(CleanDirectories(self._uid, request))
        if reply.error:
            raise CommandError(f"node {node}: {sanitize_text(reply.error[:1000])}")
        return reply


def sort_by_job(found: Iterable[Found]) -> list[Found]:
    """Return directories in the order of their jobs, and otherwise as they were."""
    return sorted(found, key=lambda item: [(len(part), part) for part in item.job.split("_")])


def is_directory_name(text: str) -> bool:
    """Return whether an argument is the name of a job's directory, such as job-12-4f9a1c."""
    return bool(re.fullmatch(r"job-[0-9_+]+-\w+", text))


def select_named(found: Sequence[Found], name: str) -> list[Found]:
    """Return the directories of a job, an array or some of its tasks, or those with a name.

    Raises CommandError, or RpcError for an invalid ID.
    """
    if is_directory_name(name):
        return [item for item in found if item.directory.name == name]
    target = parse_job_target(name)

    def is_named(item: Found) -> bool:
        job, _, task = item.job.partition("_")
        if target.tasks is None:
            return job == str(target.job_id) or item.directory.job_id == target.job_id
        return job == str(target.job_id) and task.isdecimal() and bool(target.tasks >> int(task) & 1)

    named = [item for item in found if target.component is None and is_named(item)]
    # All tasks of an array have the same token at the end of their names.
    by_token = {item.directory.name.rpartition("-")[2]: item.directory.name for item in named if item.exists}
    if len(by_token) > 1:
        choices = sanitize_text(" or ".join(by_token.values()))
        raise CommandError(f"several jobs have had the ID {name}; name a directory instead, such as {choices}")
    return named
