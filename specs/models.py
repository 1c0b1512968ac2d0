"""The TLC models on which the specifications are checked.

A model sets a specification's constants to values small enough for an exhaustive search. `default` models run in CI,
and `large` ones on demand (`make tla MODEL=large`).

A mutant is a model that deliberately breaks one rule through the constant `Bug`. TLC must report a violation of the
property that this rule protects.
"""

from collections.abc import Mapping

import msgspec


class Model(msgspec.Struct, frozen=True):
    """The specification, constants and properties for one TLC run.

    Names such as m1 in a constant are model values. `symmetric` requires some of them to be interchangeable.
    """

    spec: str
    name: str
    constants: Mapping[str, str]
    invariants: tuple[str, ...] = ()
    actions: tuple[str, ...] = ()
    """Action properties, which constrain single transitions."""
    liveness: tuple[str, ...] = ()
    symmetric: bool = False
    size: str = "default"
    bug: str = ""
    expected: str | None = None
    """The property that a mutant must violate, or None for a correct model."""

    @property
    def title(self) -> str:
        """The model's label in result tables."""
        return f"{self.spec}: {self.name}"

    def render_config(self) -> str:
        """Return the contents of TLC's configuration file."""
        constants = {**self.constants, "Bug": f'"{self.bug}"'}
        lines = [f"SPECIFICATION {'LiveSpec' if self.liveness else 'Spec'}", "CONSTANTS"]
        lines += [f"  {name} = {name}" for name in _model_values(constants)]
        lines += [f"  {name} = {value}" for name, value in constants.items()]
        lines += ["SYMMETRY Symmetry"] if self.symmetric else []
        lines += [f"INVARIANT {name}" for name in self.invariants]
        lines += [f"PROPERTY {name}" for name in (*self.actions, *self.liveness)]
        return "\n".join(lines) + "\n"


def _model_values(constants: Mapping[str, str]) -> list[str]:
    """Return the TLC model values, such as m1, that occur in the constants."""
    tokens = " ".join(constants.values()).replace("{", " ").replace("}", " ").replace(",", " ").split()
    return sorted({token for token in tokens if len(token) == 2 and token[0].islower() and token[1].isdigit()})


_RAFT = {
    "Members": "{m1, m2, m3}",
    "Voters": "{m1, m2, m3}",
    "Targets": "{}",
    "MaxTerm": "2",
    "MaxLog": "2",
    "MaxCrashes": "0",
    "Lossy": "{}",
    "Appliers": "{}",
    "PreVote": "FALSE",
    "Isolated": "{}",
    "StableElections": "FALSE",
    "OldTerms": "FALSE",
    "Wipeable": "{}",
    "Damage": '"wipe"',
}
_RAFT_SAFETY = (
    "TypeOK",
    "ElectionSafety",
    "LogMatching",
    "LeaderCompleteness",
    "StateMachineSafety",
    "CommittedIsDurable",
)


def _raft_model(name: str, **overrides: str) -> Model:
    """Return a Raft safety model with some of the default constants overridden."""
    return Model("Raft", name, {**_RAFT, **overrides}, _RAFT_SAFETY, symmetric=True)


_TAIL_MODEL = _raft_model("the last entry is damaged", Wipeable="{m1}", Damage='"tail"', MaxCrashes="1")
_ROLLBACK_MODEL = msgspec.structs.replace(
    _raft_model("a disk is rolled back", Wipeable="{m1}", Damage='"rollback"', MaxCrashes="1"),
    invariants=("TypeOK", "ElectionSafety"),
    actions=("CommittedIsKept",),
)

_JOBS = {
    "Jobs": "{j1}",
    "Nodes": "{n1, n2}",
    "Wide": "{j1}",
    "Requeueable": "{j1}",
    "MaxRestarts": "2",
    "MaxFaults": "2",
}
_TWO_JOBS = {
    "Jobs": "{j1, j2}",
    "Nodes": "{n1}",
    "Wide": "{}",
    "Requeueable": "{j1}",
    "MaxRestarts": "1",
    "MaxFaults": "1",
}
_JOB_SAFETY = (
    "TypeOK",
    "AllocationsAreConsistent",
    "OneJobPerNode",
    "NoConcurrentRuns",
    "NoOrphanedProcesses",
    "ExitMatchesState",
    "NoStaleExitStatus",
)
_JOB_ACTIONS = ("OnlyKnownTransitions", "TerminalStaysTerminal")
_STEPS = {**_JOBS, "Nodes": "{n1}", "Wide": "{}", "MaxRestarts": "1", "MaxFaults": "1", "MaxSteps": "2"}
_STEP_SAFETY = ("StepsWithinTheirJob", "NothingOverAllocated", "StartedOnce", "NoOrphanedTasks")

_SCHEDULING = {
    "Nodes": "{n1, n2}",
    "Cpus": "2",
    "Jobs": '{"wide", "half", "short"}',
    "MaxPlans": "2",
    "MaxDrains": "1",
    "Resubmit": "FALSE",
    "Urgent": "{}",
    "MaxReservations": "0",
}
_RESUBMITTING = {
    "Nodes": "{n1, n2}",
    "Cpus": "1",
    "Jobs": '{"wide", "long", "other"}',
    "MaxPlans": "1",
    "MaxDrains": "0",
    "Resubmit": "TRUE",
    "Urgent": "{}",
    "MaxReservations": "0",
}
_SCHEDULING_SAFETY = (
    "TypeOK",
    "NeverOverAllocated",
    "NeverStartedTwice",
    "UsageMatchesAllocations",
    "NoJobOverlapsReservation",
)
_PREEMPTION = {**_RESUBMITTING, "Resubmit": "FALSE", "MaxPlans": "2", "Urgent": '{"wide"}', "MaxReservations": "1"}
_PREEMPTION_MODEL = Model(
    "Scheduling", "preemption and reservations", _PREEMPTION, _SCHEDULING_SAFETY, ("NoUnnecessaryPreemption",)
)

_FAILOVER = {
    "Controllers": "{c1, c2}",
    "Requests": "{1}",
    "MaxAttempts": "2",
    "MaxFailovers": "1",
    "MaxRestarts": "1",
    "MaxUncommitted": "2",
    "LateReports": "TRUE",
}
_FAILOVER_SAFETY = (
    "TypeOK",
    "NoAcknowledgedJobIsLost",
    "NoDoubleSubmission",
    "LaunchedOnce",
    "NoOrphanedRuns",
    "OneRunAtATime",
    "ReportsMatchTheirRun",
)
_FAILOVER_LIVENESS = ("EveryLaunchHappens", "EveryCleanupCompletes", "EverySubmissionIsAnswered")

_FENCING = {"Lease": "2", "Drift": "1", "MaxTerm": "2", "MaxRequests": "1"}
_FENCING_MODEL = Model("Fencing", "two requests in flight", {**_FENCING, "MaxRequests": "2"}, ("NeverTwoRuns",))

_DEFAULT_MODELS = (
    _raft_model("three terms", MaxTerm="3"),
    _raft_model("a crash loses unsynced writes", Lossy="{m1}", MaxCrashes="1"),
    _raft_model("a disk is wiped", Wipeable="{m1}", MaxCrashes="1"),
    _TAIL_MODEL,
    _ROLLBACK_MODEL,
    _raft_model("followers apply committed entries", Appliers="{m1}"),
    _raft_model("pre-vote and leadership transfer", PreVote="TRUE"),
    msgspec.structs.replace(
        _raft_model("pre-vote, one member isolated", PreVote="TRUE", Isolated="{m1}"),
        invariants=(*_RAFT_SAFETY, "IsolatedMemberKeepsTerm"),
    ),
    _raft_model("joint membership, 1 -> 2", Voters="{m1}", Targets="{{m2, m3}}", MaxLog="4"),
    Model(
        "Raft",
        "a leader is eventually elected",
        {**_RAFT, "StableElections": "TRUE", "MaxTerm": "3", "MaxLog": "2"},
        liveness=("LeaderEventuallyElected",),
    ),
    Model("JobLifeCycle", "one job, two nodes, faults", _JOBS, _JOB_SAFETY, _JOB_ACTIONS),
    Model("JobLifeCycle", "two jobs, one node", {**_TWO_JOBS, "MaxFaults": "0"}, _JOB_SAFETY, _JOB_ACTIONS),
    Model(
        "JobLifeCycle",
        "every job ends",
        {**_JOBS, "MaxRestarts": "1", "MaxFaults": "1"},
        liveness=("StartedJobsEnd", "NodesEventuallyReleased"),
    ),
    _FENCING_MODEL,
    Model("Fencing", "a lost node does not block the rerun", _FENCING, liveness=("RerunIsAllowed",)),
    Model("JobSteps", "two steps on two nodes", {**_STEPS, "Nodes": "{n1, n2}", "Wide": "{j1}"}, _STEP_SAFETY),
    Model("JobSteps", "every step ends", _STEPS, liveness=("EveryStepEnds",)),
    Model("Scheduling", "two concurrent plans", _SCHEDULING, _SCHEDULING_SAFETY, ("NoStartOnDrainedNode",)),
    Model("Scheduling", "no job starves", _RESUBMITTING, _SCHEDULING_SAFETY, liveness=("NoStarvation",)),
    _PREEMPTION_MODEL,
    Model("Failover", "a leader dies", _FAILOVER, _FAILOVER_SAFETY),
    Model(
        "Failover",
        "every request eventually completes",
        {**_FAILOVER, "MaxUncommitted": "1", "LateReports": "FALSE"},
        liveness=_FAILOVER_LIVENESS,
    ),
)

_LARGE_MODELS = (
    _raft_model("four terms", MaxTerm="4"),
    _raft_model("after two leaders", MaxTerm="4", OldTerms="TRUE"),
    _raft_model("three terms, a crash", Lossy="{m1}", MaxCrashes="1", MaxTerm="3"),
    _raft_model("two members may crash", Lossy="{m1, m2}", MaxCrashes="2"),
    _raft_model("pre-vote, three terms", PreVote="TRUE", MaxTerm="3"),
    _raft_model("joint membership, 2 -> 2", Voters="{m1, m2}", Targets="{{m2, m3}}", MaxLog="4"),
    _raft_model(
        "joint membership and a crash", Voters="{m1}", Targets="{{m2, m3}}", MaxLog="4", Lossy="{m1}", MaxCrashes="1"
    ),
    Model("JobLifeCycle", "two jobs, one node, faults", _TWO_JOBS, _JOB_SAFETY, _JOB_ACTIONS),
    Model(
        "JobLifeCycle",
        "two jobs, two nodes",
        {**_TWO_JOBS, "Nodes": "{n1, n2}", "Wide": "{j1}"},
        _JOB_SAFETY,
        _JOB_ACTIONS,
    ),
    Model(
        "Scheduling",
        "four resubmitted jobs",
        {**_SCHEDULING, "Jobs": '{"wide", "half", "long", "short"}', "Resubmit": "TRUE"},
        _SCHEDULING_SAFETY,
    ),
    Model(
        "Scheduling",
        "no job starves, two CPUs",
        {**_RESUBMITTING, "Cpus": "2", "Jobs": '{"wide", "half", "long", "other"}'},
        _SCHEDULING_SAFETY,
        liveness=("NoStarvation",),
    ),
    Model(
        "Scheduling", "no job starves under preemption", {**_PREEMPTION, "MaxPlans": "1"}, liveness=("NoStarvation",)
    ),
    Model("Failover", "leaders die twice", {**_FAILOVER, "MaxFailovers": "2"}, _FAILOVER_SAFETY),
    Model("Failover", "two submissions", {**_FAILOVER, "Requests": "{1, 2}", "MaxRestarts": "0"}, _FAILOVER_SAFETY),
    Model("Failover", "requests complete despite late reports", _FAILOVER, liveness=_FAILOVER_LIVENESS),
)

MODELS = (*_DEFAULT_MODELS, *(msgspec.structs.replace(model, size="large") for model in _LARGE_MODELS))


def _mutant(base: Model, bug: str, expected: str, **overrides: str) -> Model:
    """Return a copy of the TLA+ model `base` with the deliberate `bug` enabled.

    It must violate the property `expected`. `overrides` replaces constants.
    """
    is_liveness = expected in base.liveness
    return msgspec.structs.replace(
        base,
        name=bug,
        bug=bug,
        expected=expected,
        constants={**base.constants, **overrides},
        liveness=(expected,) if is_liveness else (),
        invariants=() if is_liveness else base.invariants,
        size="mutant",
    )


_RAFT_MODEL = _raft_model("")
_CRASH_MODEL = _raft_model("", Lossy="{m1}", MaxCrashes="1")
_WIPE_MODEL = msgspec.structs.replace(
    _raft_model("", Wipeable="{m1}", MaxCrashes="1"), invariants=("LeaderCompleteness",)
)
_ISOLATION_MODEL = msgspec.structs.replace(
    _raft_model("", PreVote="TRUE", Isolated="{m1}"), invariants=(*_RAFT_SAFETY, "IsolatedMemberKeepsTerm")
)
_JOINT_MODEL = _raft_model("", Voters="{m1}", Targets="{{m2, m3}}", MaxLog="3", Lossy="{m1}", MaxCrashes="1")
_JOB_MODEL = Model("JobLifeCycle", "", {**_JOBS, "MaxRestarts": "1", "MaxFaults": "1"}, _JOB_SAFETY, _JOB_ACTIONS)
_STEP_MODEL = Model("JobSteps", "", _STEPS, _STEP_SAFETY)
_SCHEDULING_MODEL = Model("Scheduling", "", _SCHEDULING, _SCHEDULING_SAFETY)
_STARVATION_MODEL = Model("Scheduling", "", _RESUBMITTING, liveness=("NoStarvation",))
_FAILOVER_MODEL = Model("Failover", "", _FAILOVER, _FAILOVER_SAFETY)
_FAILOVER_LIVENESS_MODEL = Model(
    "Failover",
    "",
    {**_FAILOVER, "MaxUncommitted": "1", "MaxRestarts": "0", "LateReports": "FALSE"},
    liveness=_FAILOVER_LIVENESS,
)

MUTANTS = (
    _mutant(_RAFT_MODEL, "vote twice", "ElectionSafety"),
    _mutant(_RAFT_MODEL, "shorter log wins", "LeaderCompleteness"),
    _mutant(_RAFT_MODEL, "commit an old term", "LeaderCompleteness", MaxTerm="4", OldTerms="TRUE"),
    _mutant(_RAFT_MODEL, "a follower commits unmatched entries", "StateMachineSafety", Appliers="{m1}"),
    _mutant(_RAFT_MODEL, "a follower truncates matching entries", "CommittedIsDurable"),
    _mutant(_WIPE_MODEL, "a wiped member votes", "LeaderCompleteness"),
    _mutant(_WIPE_MODEL, "a wiped member follows any leader", "LeaderCompleteness"),
    _mutant(_WIPE_MODEL, "catch up to the commit index only", "LeaderCompleteness"),
    _mutant(_WIPE_MODEL, "a damaged tail keeps the vote", "LeaderCompleteness", Damage='"tail"'),
    _mutant(_WIPE_MODEL, "a damaged member compares only what it can read", "LeaderCompleteness", Damage='"tail"'),
    _mutant(_ROLLBACK_MODEL, "a follower overwrites committed entries", "CommittedIsKept"),
    _mutant(_CRASH_MODEL, "vote before durable", "ElectionSafety"),
    _mutant(_CRASH_MODEL, "request votes before the term is durable", "ElectionSafety"),
    _mutant(_CRASH_MODEL, "acknowledge before durable", "CommittedIsDurable"),
    _mutant(_JOINT_MODEL, "joint consensus ignores the old voters", "CommittedIsDurable"),
    _mutant(_JOINT_MODEL, "no joint configuration", "CommittedIsDurable"),
    _mutant(_ISOLATION_MODEL, "no pre-vote", "IsolatedMemberKeepsTerm"),
    _mutant(_JOB_MODEL, "requeue skips COMPLETING", "AllocationsAreConsistent"),
    _mutant(_JOB_MODEL, "start while completing", "AllocationsAreConsistent", Wide="{}"),
    _mutant(_JOB_MODEL, "node freed while the job runs", "NoOrphanedProcesses"),
    _mutant(_JOB_MODEL, "epilog reported before the job's end", "NoStaleExitStatus"),
    _mutant(_JOB_MODEL, "node returns with stale processes", "NoOrphanedProcesses"),
    _mutant(_JOB_MODEL, "returned node accepts a stale launch", "NoOrphanedProcesses"),
    _mutant(_STEP_MODEL, "two steps get the same resources", "NothingOverAllocated"),
    _mutant(_STEP_MODEL, "a credential can be reused", "StartedOnce"),
    _mutant(_STEP_MODEL, "epilog reported before a step's end", "NoOrphanedTasks"),
    _mutant(_STEP_MODEL, "a credential outlives its job", "NoOrphanedTasks"),
    _mutant(_STEP_MODEL, "steps outlive their job", "StepsWithinTheirJob"),
    _mutant(_SCHEDULING_MODEL, "plan applied without revalidation", "NeverOverAllocated"),
    _mutant(_SCHEDULING_MODEL, "a running job is started again", "NeverStartedTwice"),
    _mutant(_PREEMPTION_MODEL, "stale plan ignores a new reservation", "NoJobOverlapsReservation"),
    _mutant(_PREEMPTION_MODEL, "preempt for a job no longer pending", "NoUnnecessaryPreemption"),
    _mutant(_STARVATION_MODEL, "no backfill reservation", "NoStarvation"),
    _mutant(_FAILOVER_MODEL, "answer before commit", "NoAcknowledgedJobIsLost"),
    _mutant(_FAILOVER_MODEL, "no request deduplication", "NoDoubleSubmission"),
    _mutant(_FAILOVER_MODEL, "node accepts a duplicate launch", "LaunchedOnce"),
    _mutant(_FAILOVER_MODEL, "node launches a job already killed", "NoOrphanedRuns"),
    _mutant(_FAILOVER_MODEL, "reports omit the restart count", "ReportsMatchTheirRun"),
    _mutant(_FAILOVER_LIVENESS_MODEL, "new leader drops outstanding work", "EveryLaunchHappens"),
    _mutant(_FENCING_MODEL, "no margin for clock drift", "NeverTwoRuns", MaxRequests="1"),
    _mutant(_FENCING_MODEL, "release before the processes are gone", "NeverTwoRuns", MaxRequests="1"),
    _mutant(_FENCING_MODEL, "grant without confirmed leadership", "NeverTwoRuns", MaxRequests="1"),
    _mutant(_FENCING_MODEL, "lease counted from the reply", "NeverTwoRuns", MaxRequests="1"),
    _mutant(_FENCING_MODEL, "launch without a lease", "NeverTwoRuns", MaxRequests="1"),
    _mutant(_FENCING_MODEL, "termination thaws the run", "NeverTwoRuns", MaxRequests="1"),
    _mutant(_FENCING_MODEL, "a new leader does not wait", "NeverTwoRuns", MaxRequests="1"),
)
