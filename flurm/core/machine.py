"""Versions of the replicated state machine: what `apply` does may only change on all controllers at the same entry.

A release that applies a command otherwise than the one before it (another rule, another order, another default) would
let controllers of both releases drift apart. So it brings a new version with it. The cluster goes on with the version
in force (`Cluster.machine_version`) until every controller can do the new one; then the leader writes a MACHINE_VERSION
entry, and from the next entry on the new version counts, on every controller and whenever the log is replayed.

To change what `apply` does:

1. give `VERSIONS` the next number, with the `rules` that are new or different, by command; the module that holds the
   old rule keeps it beside the new one. Where only a detail differs, a rule may ask `cluster.machine_version` instead.
2. a `migrate` function turns the state over at the switch, where the new version wants it otherwise.
3. who proposes a command, or a field of one, that came with version n looks first whether
   `cluster.machine_version >= n`: controllers that are older cannot read it.
4. freeze the new version with `python -m tests.upgrade.frozen` before it reaches main. From then on, the tests fail if
   any reply, state or stored name of that version changes.
5. a version may be taken out, with its rules, when no cluster is supposed to come from it any more: `VERSIONS` then
   begins with a later one, and older clusters are refused.

Controllers of the first release never run beside later ones, but their logs are read as version 1.
`flurm.core.first_release` converts their format, and `tests/upgrade/test_replay.py` compares the results.

What does not touch `apply` (the scheduler, the wire, everything in actors) needs no version: there the leader decides.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster

Rule = Callable[[Cluster, Any], Outcome]


def _as_it_is(cluster: Cluster) -> Cluster:
    return cluster


class Version(msgspec.Struct, frozen=True):
    """What differs from the version before: rules by command, and what happens to the state at the switch."""

    rules: dict[type[msgspec.Struct], Rule] = {}
    migrate: Callable[[Cluster], Cluster] = _as_it_is


VERSIONS: dict[int, Version] = {1: Version(), 2: Version(), 3: Version()}
"""By number, without gaps. Version 1 is `flurm.core.apply.RULES` alone; in version 2 these ask for it:

- a dependency that has failed stays so when the job that it is about is forgotten (`flurm.core.jobs.dependencies`);
- who holds his job while the administrator holds it does not make that hold his own (`flurm.core.jobs.updates`);
- each task of an array waits for its own counterpart (`--dependency=aftercorr`, `flurm.core.jobs.dependencies`);
- `after` without a delay is met once the job has begun, whatever the clock says (the same);
- a singleton waits for whole submissions, and for later ones that run (the same);
- a job is requeued without a reservation that is gone, and not into such a partition (`flurm.core.jobs.requeues`);
- the batch script runs where --batch wants it, and no longer than to the job's deadline (`flurm.core.jobs.plans`);
- jobs that `scontrol top` names keep the order in which they are named (`flurm.core.jobs.top`);
- a node that is down keeps its reason when it is undrained, and one that cannot have a state keeps no other from it
  (`flurm.core.nodes.updates`, `ordered_states`);
- a node that is undrained is no longer failing, and one that is in service is given no reason (the same);
- a node that is resumed is given no reason, also while it is powered down (the same);
- several nodes get a list of addresses, host names or instances one each (`flurm.core.nodes.updates`);
- a node that is named twice is changed once (the same);
- a job for which a partition has CPUs only with those kept for the system is refused (`flurm.core.places.placement`);
- so is one that needs nodes which no switch connects (the same);
- a job may be requeued while it is COMPLETING, also by its exit code once its time is up (`flurm.core.jobs.lifecycle`);
- no job ends before its start (the same);
- a job that cannot end by its deadline does not start; it has an exit status, as has one whose node fails (the same);
- a deadline shortens the time that limits give (`flurm.core.jobs.defaults`);
- outside a federation an id that is yet to come counts as forgotten (`flurm.core.jobs.acceptance`);
- `scontrol requeuehold state=SpecialExit` is shown so, until the job is released or ends (`flurm.core.jobs.requeues`);
- such a special exit of a job or a task fulfils `afternotok` (`flurm.core.jobs.dependencies`);
- jobs may go to a partition's alternate, and get more CPUs for their memory and the partition's least nodes
  (`flurm.core.jobs.defaults`);
- a job that names a reservation and no partition goes to the reservation's (the same);
- of a job's partitions only the first one's default time counts, as it is at the submission (the same);
- a waiting job without any time follows its limits (`flurm.core.jobs.open_times`);
- no memory for each CPU is all memory of the nodes (`flurm.core.jobs.defaults`);
- all memory of a node, and whole nodes, count for a partition's limits; CPUs that pay for memory widen a lone task
  (`flurm.core.places.memory`, `flurm.core.places.demand`);
- a job has the defaults of the partition that runs it, and an update changes what followed from its request
  (`flurm.core.jobs.defaults`, `flurm.core.jobs.following`);
- an update that stops a job from oversubscribing gives it no whole nodes (`flurm.core.jobs.following`);
- a job that gives up its GPUs has the usual memory in place of theirs (the same);
- a reservation is given nodes of another one last (`flurm.core.reservations.choosing`);
- a job's TRES of a task name the CPUs that a limit or a hook has given it (`flurm.core.jobs.defaults`);
- tasks beyond a MaxArraySize that was lowered can be named (`flurm.core.jobs.arrays`);
- tasks that are cancelled while they wait count for those who depend on them (`flurm.core.jobs.arrays`);
- nodes are added to a partition with `+`, and taken out with `-`, be it that a feature brought them
  (`flurm.core.nodes.partitions`);
- a partition can be changed though a node of its list is gone, but gets no default time beyond its longest (the same);
- to resume a node takes back the reboot that it waits for (`flurm.core.nodes.ordered_states`);
- who has asked for a mail at the end alone gets one for a failure too (`flurm.core.around.mail`);
- a run that fails is told under FAIL also where the job is requeued (the same);
- a mail about tasks that have never begun has their array's number, and is a summary if theirs are (the same);
- nodes are shared, or one user's, as partitions have it (`flurm.core.places.demand`);
- of more required nodes than a job may have any will do (the same);
- a job that could not be started several times waits for its user (`flurm.core.jobs.lifecycle`);
- a node in service is drained also for the Epilog of a job that has left it (the same);
- a job is known to wait for the prologs of its nodes (`flurm.core.jobs.plans`), and which slurmd has the order;
- a job that has lost a node waits until an old slurmd would run its Prolog again (`flurm.core.nodes.registration`);
- a running job that is released loses the reason of its hold, and an ended one that is requeued its nodes
  (`flurm.core.jobs.updates`, `flurm.core.jobs.lifecycle`);
- a waiting job that is released loses the exit status of its last run (`flurm.core.jobs.updates`);
- tasks of an array that are released together get one priority (the same);
- a job is known to be stopped between SIGSTOP and SIGCONT (`flurm.core.jobs.kills`);
- a signal for the batch shell of a job that has none is refused, and so is one for a job that slurmd has suspended;
  SIGKILL for the batch shell cancels a job that is configuring or suspended (the same);
- signals that have not reached a node are kept (`flurm.core.jobs.owed_signals`);
- jobs are warned before their time is up (`flurm.core.jobs.warning`);
- jobs have steps (`flurm.core.jobs.steps`), and may go on with fewer nodes (`flurm.core.jobs.shrinking`);
- a step that is cancelled in the first part of a heterogeneous job ends in all parts (`flurm.core.jobs.steps`);
- an allocation knows how the step of its srun has ended, and whether its submitter answers
  (`flurm.core.jobs.allocators`);
- a job loses a node that has come back without its steps (`flurm.core.nodes.registration`);
- a node that registers for the first time loses the reason that it was declared with (the same);
- a FUTURE node is neither marked nor set down for its silence (the same);
- a daemon may ask for a FUTURE node (`flurm.core.nodes.future`);
- a node takes a new state from its line, and its jobs follow a change of its threads (`flurm.core.nodes.redeclared`);
- jobs that run hold their memory once that is counted (the same);
- an ended job remembers what it had of nodes that are deleted (`flurm.core.nodes.numbering`);
- job ids go on at a FirstJobId that was raised, and below a MaxJobId that was lowered (`flurm.core.configuration`);
- a configuration that renames the cluster, or was cut short and would end jobs, is refused (the same);
- a job may ask for as many nodes as any partition has that it is in or goes to (`flurm.core.jobs.updates`);
- an update gives a job no fewer tasks than nodes, and no generic resources that contradict each other (the same);
- jobs may end for their memory (`flurm.core.jobs.lifecycle`);
- jobs need the QOS, the reservation and the room in the queue that they ask for (`flurm.core.jobs.entitlement`);
- DenyOnLimit counts the nodes that follow from `--ntasks-per-node`, and `--mem=0` (`flurm.core.policy.tally`);
- room for a submission, and dependencies that lead nowhere, are looked at when they are applied
  (`flurm.core.jobs.submission`, `flurm.core.jobs.updates`);
- a plan heeds partitions, accounts, throttles and jobs that were changed since it was made (`flurm.core.jobs.plans`);
- an array is not forgotten when a task of it has just been requeued (`flurm.core.jobs.lifecycle`);
- a held job notes how one has ended that it depends on, before that is forgotten (`flurm.core.jobs.dependents`);
- an id that a job waits for is not given again (`flurm.core.records.tables`);
- a job that runs or is requeued no longer names partitions that are gone (`flurm.core.jobs.lifecycle`);
- `scontrol top` lowers no job that is still COMPLETING, and keeps nice values in range (`flurm.core.jobs.top`);
- `scontrol top` moves the records of the tasks that it names, and all parts of a job, past all others (the same);
- a new throttle is also that of an array's ended tasks (the same);
- the mail about an array tells of tasks that were out of time, or preempted (`flurm.core.around.mail`);
- that tasks were requeued is told once, at the end of their array (the same);
- a job that depends on another's end waits for its EpilogSlurmctld too (`flurm.core.jobs.dependencies`);
- with ACCRUE_ALWAYS a requeued job ages from its requeue (`flurm.core.policy.priority`);
- an update may repeat what a running job has, and changes its nice value (`flurm.core.jobs.updates`);
- a priority that is set takes the place of the nice value, and so does a release of what is not held (the same);
- a partition that running jobs have only listed can be deleted (`flurm.core.nodes.partitions`);
- the end of an earlier run's script does not end a job (`flurm.core.jobs.lifecycle`);
- a reboot that waits outlasts `state=down`; nodes keep why they were down or failing (`flurm.core.nodes.reboots`);
- a step that ends with its job gives it the exit status that its nodes have told before (`flurm.core.jobs.steps`);
- FAIL and DRAIN replace each other (`flurm.core.nodes.ordered_states`);
- a site may take unknown features, forbid shrinking, and let users delete reservations (`Settings`);
- a job is eligible from when its dependency is met (`flurm.core.jobs.submission`);
- an array notes when its limit lets the next task go (`flurm.core.jobs.plans`);
- fair shares count the fraction of a job's billing (`flurm.core.policy.usage`);
- a new EndTime holds to the second, for each task that runs (`flurm.core.jobs.updates`);
- a waiting job counts for `max_jobs_per_user` in all its partitions (`flurm.core.jobs.acceptance`);
- jobs may have burst buffers (`flurm.core.buffers`);
- clusters may be in a federation (`flurm.core.federation`);
- what a request was answered is known for as long as somebody may send it again (`flurm.core.answers`);
- an update is judged by what it changes (`flurm.core.jobs.entitlement`), starts from the request that MaxMemPerCPU has
  widened, and cards and their CPUs follow it (`flurm.core.jobs.following`);
- a reservation's users and accounts need associations (`flurm.core.reservations.changes`), and its cores are dealt
  unevenly where equal parts do not fit (`flurm.core.reservations.choosing`);
- where memory is not counted, an amount is still held to limits and to the nodes' size (`flurm.core.places.memory`);
- a job in an account that is not its user's has his default one, unless that is refused (`flurm.core.jobs.accounts`);
- time and CPUs of a partition that is down keep no job from its others (`flurm.core.jobs.acceptance`);
- a job that is alone may have the core within which MaxCPUsPerNode ends (`flurm.core.places.quotas`);
- a node stays drained through an invalid registration, is valid again at once after a reboot, and may register with a
  share of its memory (`flurm.core.nodes.registration`); an invalid one is not resumed, unless it is powered down or
  FUTURE, and is valid once it is made FUTURE (`flurm.core.nodes.ordered_states`);
- a failing node keeps its reason when a job's script fails (`flurm.core.jobs.lifecycle`);
- a trigger's program is told `n[9-10]` for `n9,n10` (`flurm.core.around.triggers`);
- a job ages within the limits of all its associations (`flurm.core.policy.priority`);
- a user who sets a priority is told that it may not last (`flurm.core.jobs.updates`); a change that is made in spite of
  such an answer is made for single tasks too (`flurm.core.jobs.on_target`);
- `state=idle` is refused for a node that is taken out and runs jobs; one that is taken out before it has come loses
  its jobs, and one that is resumed before its instance is ended gets none until then
  (`flurm.core.nodes.ordered_states`);
- a reservation replaces nodes that have left its partition, and the one node of its cores
  (`flurm.core.reservations.upkeep`).

Version 3 differs from version 2 as follows:

- A batch job that a SPANK plugin rejects fails if it may not be requeued, and is held after MaxBatchRequeue attempts
  (`flurm.core.jobs.lifecycle`).
- A plan can hold a job that exceeds the scheduling budget (`Outlook.hold_revision`).
- The pools of long texts, dependencies, triggers and programs keep a reserve for other users (`flurm.core.pools`).
- `scontrol top` moves priority only within one user, partition list, account and QOS (`flurm.core.jobs.top`).
- MCS labels are checked and keep jobs on separate nodes. `Settings.mcs` is None in earlier versions.
- Some rejections have a clearer text (`flurm.core.rejection_texts`).
"""


class Unsupported(msgspec.DecodeError):
    """The state or the log is of a machine version that this release does not know; the text says what to do."""


def supported() -> tuple[int, int]:
    """The oldest and the newest version that this release can do."""
    return min(VERSIONS), max(VERSIONS)


def check(version: int, known: tuple[int, int] | None = None) -> None:
    """Raises Unsupported where `version` is not among the `known` ones, which are this release's own if not given."""
    oldest, newest = known or supported()
    if not oldest <= version <= newest:
        advice = (
            "the newer release that the other controllers run" if version > newest else "an intermediate release first"
        )
        raise Unsupported(
            f"the cluster's state machine is at version {version}, but this release supports only versions "
            f"{oldest} to {newest}: run {advice}"
        )


def later_rule(version: int, command: type[msgspec.Struct]) -> Rule | None:
    """The rule that a version later than the first one has for a command; None where the first one's counts."""
    for number in range(version, 1, -1):
        known = VERSIONS.get(number)
        if known is not None and command in known.rules:
            return known.rules[command]
    return None


def switch(cluster: Cluster, version: int) -> Cluster:
    """The cluster from a switch to `version` on; one to a version that is not later changes nothing.

    Raises Unsupported.
    """
    if version <= cluster.machine_version:
        return cluster
    check(version)
    for number in range(cluster.machine_version + 1, version + 1):
        if number in VERSIONS:
            cluster = VERSIONS[number].migrate(cluster)
    return cluster.with_(machine_version=version, version=cluster.version + 1)
