"""Versions of the replicated state machine.

The behavior of `apply` must change on all controllers at the same log entry, or their states diverge. A release that
changes a rule, an ordering or a default therefore adds a machine version. The cluster keeps the active version
(`Cluster.machine_version`) until every controller supports the new one. The leader then writes a MACHINE_VERSION entry,
and the new version applies from the next entry, also on replay.

To change the behavior of `apply`:

1. Add the next number to `VERSIONS`, with the new or changed `rules` by command type. Keep the old rule beside the new
   one. For a small difference, a rule can check `cluster.machine_version` instead.
2. Provide a `migrate` function if the state must be converted at the switch.
3. Check `cluster.machine_version >= n` before proposing a command or field added in version n. Older controllers cannot
   decode it.
4. Freeze the new version with `python -m tests.support.upgrade.frozen` before it reaches main. From then on, the tests fail if
   any reply, state or stored name of that version changes.
5. Remove a version and its rules once upgrades from it are no longer supported. Clusters older than the first entry of
   `VERSIONS` are refused.

Controllers of the first release never run beside later ones, but their logs are read as version 1.
`flurm.core.legacy_format` converts their format, and `tests/integration/upgrade/test_replay.py` compares the results.

Code outside `apply` (the scheduler, the wire protocol, the actors) needs no version, because only the leader decides
there.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster

Rule = Callable[[Cluster, Any], Outcome]


def _no_migration(cluster: Cluster) -> Cluster:
    return cluster


class MachineVersion(msgspec.Struct, frozen=True):
    """The changes in one machine version: rule overrides by command type, and a state migration."""

    rules: dict[type[msgspec.Struct], Rule] = {}
    migrate: Callable[[Cluster], Cluster] = _no_migration


VERSIONS: dict[int, MachineVersion] = {1: MachineVersion(), 2: MachineVersion(), 3: MachineVersion()}
"""The supported versions, numbered without gaps. Version 1 is `flurm.core.apply.RULES` alone.

Version 2 differs from version 1 as follows. The rules check `cluster.machine_version` for each difference.

Dependencies (`flurm.core.jobs.dependencies`, `flurm.core.jobs.dependents`):
- A failed dependency stays failed when its target is purged. A held job records the target's result before the purge.
- With `aftercorr`, each array task waits for its own counterpart.
- `after` without a delay is satisfied once the target has started, regardless of the clock.
- A singleton waits for whole submissions, and for later ones that are running.
- SPECIAL_EXIT of a job or task satisfies `afternotok`.
- A dependency on a job's end also waits for its EpilogSlurmctld.
- Array tasks cancelled while pending count for their dependents.
- A job id is not reused while another job depends on it.
- A job is eligible from the time that its dependency is satisfied.

Submission (`flurm.core.jobs.submission`, `flurm.core.jobs.validation`, `flurm.core.jobs.access_checks`):
- Outside a federation, a job id that is not yet assigned counts as purged.
- A job needs access to its QOS and reservation, and must fit the submit limits.
- Queue capacity and unsatisfiable dependencies are checked when the command is applied.
- A pending job counts toward `max_jobs_per_user` in all its partitions.
- The time and CPU limits of a DOWN partition do not keep a job from its other partitions.
- A job in an account that its user lacks gets the user's default account, unless that is rejected.
- Array tasks beyond a lowered MaxArraySize can still be addressed.

Defaults (`flurm.core.jobs.defaults`, `flurm.core.jobs.implicit_time_limit`):
- A deadline shortens a time limit that is derived from limits.
- A job can move to an Alternate partition, and gets extra CPUs for its memory and the partition's MinNodes.
- A job with a reservation and no partition uses the reservation's partition.
- Only the first partition's DefaultTime applies, as of submission.
- A pending job without a time limit follows changes to its limits.
- Zero memory per CPU means all memory of the nodes.
- A job has the defaults of the partition that runs it.
- A job's TRES per task include the CPUs that a limit or hook gave it.

Node selection (`flurm.core.select`):
- A job is rejected if it needs CPUs reserved for the system, or nodes that no switch connects.
- Requests for all memory or whole nodes count toward partition limits. CPUs added for memory widen a single task.
- Partitions determine whether nodes are shared or exclusive to one user.
- If a job lists more required nodes than it may have, any subset is acceptable.
- If memory is not a consumable resource, requests are still checked against limits and node sizes.
- A job that is alone may use the core within which MaxCPUsPerNode ends.

Job start (`flurm.core.jobs.plans`):
- The batch script runs on a node that satisfies --batch, and not past the job's deadline.
- The state records that a job waits for node Prologs, and which slurmd has accepted the request.
- A plan respects changes to partitions, accounts, throttles and jobs since it was computed.
- An array records when its throttle releases the next task.

Job end and requeue (`flurm.core.jobs.lifecycle`, `flurm.core.jobs.requeues`):
- A requeue drops a deleted reservation, and does not put a job into a deleted partition.
- A running or requeued job no longer lists deleted partitions.
- A job can be requeued while COMPLETING, also by its exit code after a timeout.
- A finished job loses its nodes when it is requeued.
- `scontrol requeuehold state=SpecialExit` is displayed until the job is released or ends.
- A job's end time is never before its start time.
- A job that cannot meet its deadline does not start. It gets an exit status, as does a job whose node fails.
- A job that repeatedly fails to launch is held for its user.
- A node in service is also drained for the Epilog of a job that has already left it.
- A failing node keeps its reason when a job's script fails.
- A job can end as out of memory.
- The script exit of an earlier run does not end a job.
- An array is not purged if one of its tasks has just been requeued.

Job updates (`flurm.core.jobs.updates`, `flurm.core.jobs.derived_fields`, `flurm.core.jobs.top`):
- A user hold does not replace an administrator hold.
- A release clears a running job's hold reason and a pending job's previous exit status.
- Array tasks that are released together get the same priority.
- An update recomputes derived fields, including GPUs and their CPUs, starting from the request that MaxMemPerCPU
  widened.
- An update is validated by the fields that it changes.
- Turning off oversubscription does not give a job whole nodes.
- A job that gives up its GPUs gets the default memory instead of its per-GPU memory.
- A job may request as many nodes as any of its current or new partitions has.
- An update cannot produce fewer tasks than nodes, or contradictory GRES.
- An update may repeat a running job's current values, and can change its nice value.
- Setting a priority replaces the nice value, as does releasing a job that is not held.
- A user who sets a priority is warned that it may not last. A change made despite such a reply also applies to single
  tasks.
- A new EndTime is exact to the second for each running task.
- A new throttle also applies to an array's finished tasks.
- `scontrol top` keeps the given order, lowers no COMPLETING job and keeps nice values in range.
- `scontrol top` moves the records of the named tasks, and all hetjob components, past all other jobs.

Signals and steps (`flurm.core.jobs.cancel`, `flurm.core.steps.lifecycle`):
- A job is marked as stopped between SIGSTOP and SIGCONT.
- A signal is rejected if it targets a nonexistent batch shell or a job that slurmd has suspended.
- SIGKILL for the batch shell cancels a configuring or suspended job.
- Undelivered signals are stored, and jobs get a warning signal before their time limit.
- Jobs have steps, and can continue with fewer nodes.
- A step cancelled in the first hetjob component ends in all components.
- An allocation records how its srun's step ended, and whether its submitter responds.
- A step that ends with its job passes on the exit status that its nodes have already reported.

Node updates (`flurm.core.nodes.updates`, `flurm.core.nodes.admin_states`, `flurm.core.nodes.reboots`):
- UNDRAIN keeps the reason of a DOWN node and clears FAIL. FAIL and DRAIN replace each other.
- An invalid transition for one node does not block the other nodes.
- A node that is in service or resumed gets no reason, even while powered down.
- Lists of addresses, hostnames or instances are assigned one per node. A node named twice is changed once.
- RESUME cancels a pending reboot, but `state=down` does not. Rebooted nodes keep their DOWN or FAIL reason.
- An invalid node cannot be resumed unless it is powered down or FUTURE. Making it FUTURE makes it valid.
- `state=idle` is rejected for an out-of-service node that runs jobs.
- A node taken out of service while powering up loses its jobs.
- A node resumed before its instance is terminated gets no jobs until then.

Node registration (`flurm.core.nodes.registration`, `flurm.core.nodes.future`):
- A job that lost a node waits until an old slurmd would run its Prolog again.
- A job loses a node that returns without the job's steps.
- A node's first registration clears its configured reason.
- A FUTURE node is not marked unresponsive or set DOWN, and a daemon can claim one.
- A node stays drained through an invalid registration, and is valid again immediately after a reboot.
- A node may register with a percentage of its configured memory.

Configuration and partitions (`flurm.core.configuration`, `flurm.core.nodes.config_changes`, `flurm.core.nodes.partitions`):
- A node takes a changed state from its definition, and its jobs follow a change of its thread count.
- Running jobs hold their memory once it becomes a consumable resource.
- A finished job keeps a record of its resources on deleted nodes.
- Job ids respect a raised FirstJobId and a lowered MaxJobId.
- A configuration is rejected if it renames the cluster, or is truncated and would end jobs.
- `+` adds nodes to a partition and `-` removes them, even if they were included by a feature.
- A partition that lists a deleted node can be updated, but its DefaultTime cannot exceed its MaxTime.
- A partition that running jobs merely listed can be deleted.
- A site can accept unknown features, forbid shrinking, and let users delete reservations (`Settings`).

Reservations (`flurm.core.reservations`):
- Nodes of another reservation are selected last.
- A reservation's users and accounts need associations.
- Cores are distributed unevenly if equal shares do not fit.
- A reservation replaces nodes that left its partition, and the single node of a core reservation.

Mail and triggers (`flurm.core.scripts.mail`, `flurm.core.scripts.triggers`):
- A user who requested only END also gets mail for a failure.
- A failed run sends FAIL mail even if the job is requeued.
- Mail about tasks that never started has the array's id, and is a summary if the array uses summaries.
- An array summary covers timed-out and preempted tasks. Requeues are reported once, when the array ends.
- A trigger program receives `n[9-10]` for `n9,n10`.

Priority and limits (`flurm.core.policy`):
- DenyOnLimit counts the nodes implied by `--ntasks-per-node`, and `--mem=0`.
- With ACCRUE_ALWAYS, a requeued job ages from its requeue.
- A job accrues age within the limits of all its associations.
- Fair share counts the fractional part of a job's billing.

Other:
- Burst buffers and federation are supported.
- A reply is cached for as long as its request can be replayed (`flurm.core.request_dedup`).

Version 3 differs from version 2 as follows:
- A batch job that a SPANK plugin rejects fails if it may not be requeued, and is held after MaxBatchRequeue attempts
  (`flurm.core.jobs.lifecycle`).
- A plan can hold a job that exceeds the scheduling budget (`PendingUpdate.hold_revision`).
- The pools of long texts, dependencies, triggers and programs keep a reserve for other users (`flurm.core.pools`).
- `scontrol top` moves priority only within one user, partition list, account and QOS (`flurm.core.jobs.top`).
- MCS labels are checked and keep jobs on separate nodes. `Settings.mcs` is None in earlier versions.
- Some rejections have a clearer text (`flurm.core.rejection_texts`).
"""


class UnsupportedVersionError(msgspec.DecodeError):
    """The snapshot or log uses a machine version that this release does not support."""


def supported_range() -> tuple[int, int]:
    """Return the oldest and newest machine versions that this release supports."""
    return min(VERSIONS), max(VERSIONS)


def check_supported(version: int, version_range: tuple[int, int] | None = None) -> None:
    """Raise `UnsupportedVersionError` if `version` is outside the range (by default this release's)."""
    oldest, newest = version_range or supported_range()
    if not oldest <= version <= newest:
        advice = (
            "the newer release that the other controllers run" if version > newest else "an intermediate release first"
        )
        raise UnsupportedVersionError(
            f"the cluster's state machine is at version {version}, but this release supports only versions "
            f"{oldest} to {newest}: run {advice}"
        )


def find_rule_override(version: int, command: type[msgspec.Struct]) -> Rule | None:
    """Return the newest override of a command's rule up to `version`, or None to use version 1's rule."""
    for number in range(version, 1, -1):
        changes = VERSIONS.get(number)
        if changes is not None and command in changes.rules:
            return changes.rules[command]
    return None


def switch_version(cluster: Cluster, version: int) -> Cluster:
    """Migrate the state to a newer machine version. An older or equal version changes nothing.

    Raises `UnsupportedVersionError` if this release does not support the version.
    """
    if version <= cluster.machine_version:
        return cluster
    check_supported(version)
    for number in range(cluster.machine_version + 1, version + 1):
        if number in VERSIONS:
            cluster = VERSIONS[number].migrate(cluster)
    return cluster.with_(machine_version=version, version=cluster.version + 1)
