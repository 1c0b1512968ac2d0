"""The actor that keeps track of which nodes have the working directories of pending jobs.

Casts: CheckDirectories from a connection handler. Infos: Tick; Checked, from its threads.
Effects: asks the nodes in threads (`flurm.controller.directory_checks`), and proposes RecordDirectoryNodes, and
UpdateNode to power up a node that a job needs and that has yet to be asked.

One check serves all pending jobs from a directory. It is due when a job arrives or a node returns, and otherwise every
`RECHECK_S`, since a mount can come or go. A new leader starts again from the cluster state.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import batched, islice

import msgspec

from flurm.bridge.jobs.work_directories import nodes_to_power_up
from flurm.controller import messages as m
from flurm.controller.directory_checks import Survey, survey
from flurm.controller.worker import Worker
from flurm.core.commands import RecordDirectoryNodes, UpdateNode
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import iter_changed_jobs
from flurm.core.records.work_directories import DirectoryNodes
from flurm.core.select.node_names import compress
from flurm.portable.directory_views import View

SETTLE_S = 0.02
"""How long a new job is left to the scheduler. One that starts by then needs no check."""
MIN_INTERVAL_S, RECHECK_S = 0.5, 15.0
MAX_CHECKS, MAX_RECHECKS_PER_TICK = 8, 4
"""Each user has at most one of the checks in progress, so a hung mount holds up only that user's other directories."""
MAX_JOBS_PER_COMMAND = 500
MAX_REQUESTS_FOR_POWER = 16
"""How many of the different requests from one directory are examined for nodes to power up."""

Key = tuple[int, str, str | None, tuple[str, ...] | None, int | None]
"""The user, the submitting host, the path, the words that may name files there, and the inode number."""


class Checked(msgspec.Struct, frozen=True):
    """The end of a check, with its answers unless it has failed."""

    key: Key
    job_ids: frozenset[int]
    answers: Survey | None


class Settled(msgspec.Struct, frozen=True):
    """Timer message: check the directories of the jobs that have arrived and not started."""


Message = m.Tick | m.CheckDirectories | Settled | Checked


@dataclass
class Directory:
    """The pending jobs from one directory."""

    job_ids: set[int] = field(default_factory=set)
    checked_s: float = float("-inf")
    powered_up: set[str] = field(default_factory=set)
    """The nodes that were powered up to be asked. Each is tried once."""


@dataclass
class State:
    """The directories of the pending jobs in `cluster`, and the checks in progress."""

    cluster: Cluster | None = None
    directories: dict[Key, Directory] = field(default_factory=dict)
    """In the order of their checks, oldest first."""
    urgent: dict[int, dict[Key, None]] = field(default_factory=dict)
    """The directories with a new job or since a node has returned, by uid. Both dictionaries are in order of turns."""
    busy_users: set[int] = field(default_factory=set)
    daemons: frozenset[tuple[str, int]] = frozenset()
    is_settling: bool = False


def _key_of(job: Job | None) -> Key | None:
    if job is None or (origin := job.script.origin) is None or not job.is_pending:
        return None
    view = View.parse(origin.view)
    return job.spec.user_id, origin.host, job.script.work_dir, origin.words, view and view.inode


class DirectoryChecker(Worker[Message, State]):
    """Lets pending jobs use the nodes that have their working directories, and only those."""

    task = "checking the working directories of jobs"
    tick_s = 1.0

    def initial_state(self) -> State:
        """Start without directories."""
        return State()

    def handle(self, message: Message, state: State) -> None:
        """Note what has changed, and start the checks that are due."""
        match message:
            case m.CheckDirectories():
                self._settle(SETTLE_S, state)
                return
            case Settled():
                state.is_settling = False
            case Checked(key, job_ids, answers):
                state.busy_users.discard(key[0])
                if answers is not None and self.published.is_configured_leader:
                    has_changed = self._record(job_ids, answers)
                    if not has_changed and key in state.directories:
                        self._power_up(state.directories[key])
            case m.Tick():
                pass
            case _:
                m.reject_unknown(message)
        if not self.published.is_configured_leader or not self.cluster.settings.has_lab_defaults:
            state.cluster, state.directories, state.urgent = None, {}, {}
            return
        self._follow_jobs(state)
        if isinstance(message, m.Tick):
            self._find_due(state)
        if self.can_propose_periodic:
            self._start_checks(state)

    def _settle(self, delay_s: float, state: State) -> None:
        if not state.is_settling:
            state.is_settling = True
            self.send_after(delay_s, Settled())

    def _follow_jobs(self, state: State) -> None:
        before, cluster = state.cluster, self.cluster
        state.cluster = cluster
        changes: Iterable[tuple[int, Job | None, Job | None]]
        if before is None:
            changes = ((job_id, None, cluster.jobs[job_id]) for job_id in cluster.pending)
        else:
            changes = iter_changed_jobs(before.jobs, cluster.jobs)
        for job_id, old, new in changes:
            if old and new and old.script is new.script and old.is_pending == new.is_pending:
                continue
            if (key := _key_of(old)) in state.directories:
                state.directories[key].job_ids.discard(job_id)
                if not state.directories[key].job_ids:
                    del state.directories[key]
            if (key := _key_of(new)) is not None:
                state.directories.setdefault(key, Directory()).job_ids.add(job_id)
                state.urgent.setdefault(key[0], {})[key] = None

    def _find_due(self, state: State) -> None:
        """Make all directories urgent if a node has returned, and else a few of those with the oldest results."""
        nodes = self.cluster.nodes.values()
        daemons = frozenset((node.name, node.facts.daemon_start_s) for node in nodes if node.facts and node.is_up)
        if daemons <= state.daemons:
            oldest = islice(state.directories.items(), MAX_RECHECKS_PER_TICK)
            due = [key for key, directory in oldest if directory.checked_s + RECHECK_S <= self.monotonic_s()]
        else:
            due = [*state.directories]
        state.daemons = daemons
        for key in due:
            state.urgent.setdefault(key[0], {})[key] = None

    def _start_checks(self, state: State) -> None:
        for uid in [uid for uid in state.urgent if uid not in state.busy_users]:
            if len(state.busy_users) >= MAX_CHECKS:
                return
            keys = state.urgent.pop(uid)
            if (key := self._take_next(keys, state)) is not None:
                self._start(key, state)
            if keys:
                state.urgent[uid] = keys

    def _take_next(self, keys: dict[Key, None], state: State) -> Key | None:
        """Remove and return the first of a user's urgent directories that needs a check and has not just had one."""
        taken, chosen = [], None
        for key in keys:
            directory = state.directories.get(key)
            if directory is not None and self.monotonic_s() < directory.checked_s + MIN_INTERVAL_S:
                self._settle(MIN_INTERVAL_S, state)
                continue
            taken.append(key)
            if directory is not None:
                directory.checked_s, state.directories[key] = self.monotonic_s(), state.directories.pop(key)
                if self._has_other_nodes(directory):
                    chosen = key
                    break
        for key in taken:
            del keys[key]
        return chosen

    def _has_other_nodes(self, directory: Directory) -> bool:
        job = self.cluster.jobs.get(next(iter(directory.job_ids)))
        found = job.spec.directory_nodes if job else None
        return found is None or any(name not in found.own for name in self.cluster.nodes)

    def _start(self, key: Key, state: State) -> None:
        directory = state.directories[key]
        assert state.cluster is not None
        job = state.cluster.jobs[max(directory.job_ids)]
        self.system.beside(partial(self._check, key, job, frozenset(directory.job_ids)), "checks a working directory")
        state.busy_users.add(key[0])

    def _check(self, key: Key, job: Job, job_ids: frozenset[int]) -> None:
        """Ask the nodes. This runs in a thread."""
        answers = None
        try:
            answers = survey(self.system.env, job)
        finally:
            self.system.info(self.pid, Checked(key, job_ids, answers))

    def _record(self, job_ids: frozenset[int], answers: Survey) -> bool:
        """Propose the result for the jobs that were waiting when the check began, and return whether it is new."""
        cluster, by_record = self.cluster, defaultdict[DirectoryNodes, list[int]](list)
        for job_id in sorted(filter(cluster.pending.__contains__, job_ids)):
            if (earlier := cluster.jobs[job_id].spec.directory_nodes) is not None:
                by_record[earlier].append(job_id)
        has_changed = False
        for earlier, ids in by_record.items():
            if (found := answers.result(earlier)) != earlier:
                has_changed = True
                for batch in batched(ids, MAX_JOBS_PER_COMMAND, strict=False):
                    self.propose(RecordDirectoryNodes(batch, found, now_s=int(self.now_s())))
        return has_changed

    def _power_up(self, directory: Directory) -> None:
        cluster = self.cluster
        if cluster.settings.power is None:
            return
        jobs = filter(None, map(cluster.jobs.get, sorted(directory.job_ids)))
        by_request = {(job.spec, job.reason): job for job in jobs}
        for job in islice(by_request.values(), MAX_REQUESTS_FOR_POWER):
            if names := nodes_to_power_up(cluster, job, directory.powered_up):
                directory.powered_up.update(names)
                self.propose(UpdateNode(0, compress(names), "power_up", now_s=int(self.now_s())))
                return
