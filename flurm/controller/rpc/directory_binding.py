"""The step of a submission that restricts a job to the nodes with its working directory, or refuses it.

Most jobs fit on the submitting machine. They are accepted at once, and `flurm_directory_checker` asks the other nodes
if they have to wait. For any other job, the nodes are asked first.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager

from flurm.bridge.context import Context
from flurm.bridge.jobs import work_directories as rules
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.directory_checks import Survey, survey
from flurm.controller.rpc.exchange import RpcRequest
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.validation import validate_submission
from flurm.core.jobs.work_directories import holders_mask, with_shared_nodes
from flurm.core.policy import quotas
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.work_directories import DirectoryNodes
from flurm.core.select.node_names import compress
from flurm.portable.directory_views import View
from protocol.messages import JobDescription, JobDescriptionList
from protocol.work_directories import read_note

REUSE_S = 2.0
"""How long the result of a check also serves further submissions from the directory. It never refuses one."""
MAX_REUSED = 256

Blocking = Callable[[], AbstractContextManager[object]]


class DirectoryBinder:
    """Adds to each submission the nodes that have its working directory. Thread-safe."""

    def __init__(self, env: BaseEnvironment) -> None:
        """Start without earlier results."""
        self._env = env
        self._recent: dict[tuple[object, ...], tuple[float, SubmitJob]] = {}

    def bind(
        self, command: SubmitJob, request: RpcRequest, context: Context, blocking: Blocking
    ) -> SubmitJob | Rejected:
        """Return the command for a job or for all components of one, or a refusal. `blocking` encloses any wait."""
        record = request.record
        assert isinstance(record, JobDescription | JobDescriptionList)
        records = record.job_req_list if isinstance(record, JobDescriptionList) else [record]
        components: list[SubmitJob] = []
        for each, description in zip((command, *command.other_components), records, strict=False):
            # Only the first component has the script and its command line.
            decisive = records[0] if each.script.work_dir == command.script.work_dir else description
            bound = self._bind_one(each, decisive, request, context, blocking)
            if isinstance(bound, Rejected):
                return bound
            components.append(bound)
        return components[0].with_(other_components=tuple(components[1:])) if components[1:] else components[0]

    def _bind_one(
        self, command: SubmitJob, record: JobDescription, request: RpcRequest, context: Context, blocking: Blocking
    ) -> SubmitJob | Rejected:
        origin = rules.find_origin(record, command, context, is_from_outside=request.is_from_outside)
        if origin is None:
            return command
        cluster, note = context.cluster, read_note(record.spank_job_env)
        own = rules.find_own_nodes(cluster, origin.host, "" if note and note.host else context.peer[0])
        if own.own and origin.host not in own.own:  # A later submission finds the host by this name.
            origin = origin.with_(host=own.own[0])
        bound = command.with_(spec=command.spec.with_(directory_nodes=own), script=command.script.with_(origin=origin))
        if len(own.own) == len(cluster.nodes) or validate_submission(cluster, command):
            return bound
        # A job that no node could run waits for a reason that has nothing to do with its directory.
        if _is_settled(cluster, bound.spec, own) or not rules.could_run(cluster, command.spec, -1):
            return bound
        view = View.parse(origin.view)
        key = command.spec.user_id, command.script.work_dir, origin.host, origin.words, view and view.inode
        if (reused := self._reuse(key, bound, cluster)) is not None:
            return reused
        with blocking():
            answers = survey(self._env, Job(0, bound.spec, bound.script), lambda so_far: _is_enough(so_far, own))
        if (found := answers.result(own)) is None:
            return command
        if answers.references:  # Later checks may not reach the hosts that have given these answers.
            origin = origin.with_(view=origin.view or answers.references[0].encode(), words=None)
        bound = _with_nodes(bound.with_(script=bound.script.with_(origin=origin)), found)
        if not rules.could_run(answers.cluster, bound.spec, holders_mask(answers.cluster, found)):
            return _wait_or_refuse(bound, found, answers, request, can_snapshot=bool(note and note.can_snapshot))
        recent = self._recent if len(self._recent) < MAX_REUSED else {}
        self._recent = recent | {key: (self._env.clock.monotonic() + REUSE_S, bound.with_(blobs={}))}
        return bound

    def _reuse(self, key: tuple[object, ...], command: SubmitJob, cluster: Cluster) -> SubmitJob | None:
        until_s, earlier = self._recent.get(key, (0.0, command))
        found = earlier.spec.directory_nodes
        if found is None or until_s <= self._env.clock.monotonic() or _is_flexible(command.spec):
            return None
        if not rules.could_run(cluster, command.spec, holders_mask(cluster, found)):
            return None
        return _with_nodes(command.with_(script=command.script.with_(origin=earlier.script.origin)), found)


def _with_nodes(command: SubmitJob, found: DirectoryNodes) -> SubmitJob:
    return command.with_(spec=command.spec.with_(directory_nodes=found))


def _is_flexible(spec: JobSpec) -> bool:
    """Return whether it matters for a job that the scheduler's first decision knows all of its nodes."""
    return spec.immediate or (spec.max_nodes or 0) > spec.min_nodes


def _is_settled(cluster: Cluster, spec: JobSpec, found: DirectoryNodes) -> bool:
    """Return whether a job can enter the queue with these nodes, and learn of others there."""
    holders = holders_mask(cluster, found)
    if not holders or _is_flexible(spec):
        return False
    running = (cluster.jobs[job_id].spec for node in cluster.nodes_in(holders) for job_id in node.jobs)
    if any(quotas.is_preemptible(cluster, other) for other in running):  # Another node may be idle.
        return False
    return rules.could_run(cluster, spec, holders)


def _is_enough(answers: Survey, own: DirectoryNodes) -> bool:
    if (found := answers.result(own)) is None:
        return bool(answers.witnesses)  # Otherwise any node may yet find a file that the command names.
    return _is_settled(answers.cluster, answers.job.spec, found)


def _wait_or_refuse(
    command: SubmitJob, found: DirectoryNodes, answers: Survey, request: RpcRequest, *, can_snapshot: bool
) -> SubmitJob | Rejected:
    """Decide on a job that does not fit on the nodes that are known to have its directory."""
    cluster, holders = answers.cluster, holders_mask(answers.cluster, found)
    if _has_only_slurmd(cluster):
        # No node could check a directory or unpack a snapshot, so such a cluster relies on a shared file system.
        request.warnings += ("warning: slurmd cannot check the working directory, which all nodes must share",)
        return _with_nodes(command, with_shared_nodes(cluster, found, cluster.nodes))
    # A directory on a local disk is rarely shared, and with a snapshot the job need not wait to find out.
    prefers_snapshot = can_snapshot and not any(view.is_network for view in answers.references)
    awaited = answers.unanswered & ~answers.unable & ~holders
    if prefers_snapshot or not rules.could_run(cluster, command.spec, holders | awaited):
        return rules.refuse(cluster, command, holders, answers.unable & ~holders)
    names = compress(cluster.names_in(awaited))
    request.warnings += (f"warning: the job waits until {names} can be asked for its working directory",)
    return command


def _has_only_slurmd(cluster: Cluster) -> bool:
    daemons = [node.facts for node in cluster.nodes.values() if node.facts]
    return bool(daemons) and not any(facts.is_flurm for facts in daemons)
