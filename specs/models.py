"""Which models the specs are checked on.

A model gives a spec's constants values small enough that every state can be looked at. `default` models run in CI;
`large` ones on demand (`make tla MODEL=large`). A mutant is a model in which one rule is broken on purpose (the spec's
constant `Bug`): TLC has to refuse it, and with the invariant that the rule is there for.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec


class Model(msgspec.Struct, frozen=True):
    """One run of TLC. Names like m1 in a constant are model values; `symmetric` needs some that are alike."""

    spec: str
    name: str
    constants: Mapping[str, str]
    invariants: tuple[str, ...] = ()
    actions: tuple[str, ...] = ()
    """Properties of single steps."""
    liveness: tuple[str, ...] = ()
    symmetric: bool = False
    size: str = "default"
    bug: str = ""
    expected: str | None = None
    """What a mutant violates."""

    @property
    def title(self) -> str:
        """How tables name it."""
        return f"{self.spec}: {self.name}"

    def configuration(self) -> str:
        """The text of TLC's configuration file."""
        constants = {**self.constants, "Bug": f'"{self.bug}"'}
        lines = [f"SPECIFICATION {'LiveSpec' if self.liveness else 'Spec'}", "CONSTANTS"]
        lines += [f"  {name} = {name}" for name in _model_values(constants)]
        lines += [f"  {name} = {value}" for name, value in constants.items()]
        lines += ["SYMMETRY Symmetry"] if self.symmetric else []
        lines += [f"INVARIANT {name}" for name in self.invariants]
        lines += [f"PROPERTY {name}" for name in (*self.actions, *self.liveness)]
        return "\n".join(lines) + "\n"


def _model_values(constants: Mapping[str, str]) -> list[str]:
    words = " ".join(constants.values()).replace("{", " ").replace("}", " ").replace(",", " ").split()
    return sorted({word for word in words if len(word) == 2 and word[0].islower() and word[1].isdigit()})


_RAFT = {
    "Members": "{m1, m2, m3}", "Voters": "{m1, m2, m3}", "Targets": "{}", "MaxTerm": "2", "MaxLog": "2",
    "MaxCrashes": "0", "Lossy": "{}", "Appliers": "{}", "PreVote": "FALSE", "Cut": "{}", "Calm": "FALSE",
    "OldTerms": "FALSE", "Wipeable": "{}",
}  # fmt: skip
_RAFT_SAFETY = (
    "TypeOK", "ElectionSafety", "LogMatching", "LeaderCompleteness", "StateMachineSafety", "CommittedIsDurable",
)  # fmt: skip


def _raft(name: str, **changes: str) -> Model:
    return Model("Raft", name, {**_RAFT, **changes}, _RAFT_SAFETY, symmetric=True)


_JOBS = {
    "Jobs": "{j1}", "Nodes": "{n1, n2}", "Wide": "{j1}", "Requeueable": "{j1}", "MaxRestarts": "2", "MaxFaults": "2",
}  # fmt: skip
_TWO_JOBS = {
    "Jobs": "{j1, j2}", "Nodes": "{n1}", "Wide": "{}", "Requeueable": "{j1}", "MaxRestarts": "1", "MaxFaults": "1",
}  # fmt: skip
_JOB_SAFETY = (
    "TypeOK", "HeldExactly", "OneJobPerNode", "RunsOnce", "NothingRunsUnknown", "ExitFits", "JudgedByItsOwnEnd",
)  # fmt: skip
_JOB_ACTIONS = ("OnlyKnownTransitions", "TerminalStaysTerminal")
_STEPS = {**_JOBS, "Nodes": "{n1}", "Wide": "{}", "MaxRestarts": "1", "MaxFaults": "1", "MaxSteps": "2"}
_STEP_SAFETY = ("StepsWithinTheirJob", "NothingOverAllocated", "StartedOnce", "TasksAreKnown")

_SCHEDULING = {
    "Nodes": "{n1, n2}", "Cpus": "2", "Jobs": '{"wide", "half", "short"}', "MaxPlans": "2", "MaxDrains": "1",
    "Again": "FALSE", "Urgent": "{}", "MaxBookings": "0",
}  # fmt: skip
_ENDLESS = {
    "Nodes": "{n1, n2}", "Cpus": "1", "Jobs": '{"wide", "long", "other"}', "MaxPlans": "1", "MaxDrains": "0",
    "Again": "TRUE", "Urgent": "{}", "MaxBookings": "0",
}  # fmt: skip
_SCHEDULING_SAFETY = ("TypeOK", "NeverOverAllocated", "NeverStartedTwice", "UsedIsWhatRuns", "ReservationsHold")
_CONTESTED = {**_ENDLESS, "Again": "FALSE", "MaxPlans": "2", "Urgent": '{"wide"}', "MaxBookings": "1"}
_TERMS = Model("Scheduling", "preemption and reservations", _CONTESTED, _SCHEDULING_SAFETY, ("NobodyGivesWayInVain",))

_FAILOVER = {
    "Controllers": "{c1, c2}", "Requests": "{1}", "MaxAsks": "2", "MaxDeaths": "1", "MaxRestarts": "1",
    "MaxLine": "2", "LateReports": "TRUE",
}  # fmt: skip
_FAILOVER_SAFETY = (
    "TypeOK", "NoAcknowledgedJobIsLost", "NoDoubleSubmission", "LaunchedOnce", "NothingRunsUnwanted", "OneRunAtATime",
    "ReportsCountForTheirOwnRun",
)  # fmt: skip
_FAILOVER_LIVENESS = ("EveryLaunchHappens", "EveryEndIsCarriedOut", "EverySubmissionIsAnswered")

_DEFAULT = (
    _raft("three terms", MaxTerm="3"),
    _raft("a crash loses unsynced writes", Lossy="{m1}", MaxCrashes="1"),
    _raft("a disk is wiped", Wipeable="{m1}", MaxCrashes="1"),
    _raft("followers apply committed entries", Appliers="{m1}"),
    _raft("pre-vote and leadership transfer", PreVote="TRUE"),
    msgspec.structs.replace(
        _raft("pre-vote, one member isolated", PreVote="TRUE", Cut="{m1}"),
        invariants=(*_RAFT_SAFETY, "CutOffIsHarmless"),
    ),
    _raft("joint membership, 1 -> 2", Voters="{m1}", Targets="{{m2, m3}}", MaxLog="4"),
    Model(
        "Raft",
        "a leader is eventually elected",
        {**_RAFT, "Calm": "TRUE", "MaxTerm": "3", "MaxLog": "2"},
        liveness=("SomebodyLeads",),
    ),
    Model("JobLifeCycle", "one job, two nodes, faults", _JOBS, _JOB_SAFETY, _JOB_ACTIONS),
    Model("JobLifeCycle", "two jobs, one node", {**_TWO_JOBS, "MaxFaults": "0"}, _JOB_SAFETY, _JOB_ACTIONS),
    Model(
        "JobLifeCycle",
        "every job ends",
        {**_JOBS, "MaxRestarts": "1", "MaxFaults": "1"},
        liveness=("StartedJobsEnd", "NodesComeFree"),
    ),
    Model("JobSteps", "two steps on two nodes", {**_STEPS, "Nodes": "{n1, n2}", "Wide": "{j1}"}, _STEP_SAFETY),
    Model("JobSteps", "every step ends", _STEPS, liveness=("EveryStepEnds",)),
    Model("Scheduling", "two concurrent plans", _SCHEDULING, _SCHEDULING_SAFETY, ("NothingNewOnDrained",)),
    Model("Scheduling", "no job starves", _ENDLESS, _SCHEDULING_SAFETY, liveness=("NobodyStarves",)),
    _TERMS,
    Model("Failover", "a leader dies", _FAILOVER, _FAILOVER_SAFETY),
    Model(
        "Failover",
        "every request eventually completes",
        {**_FAILOVER, "MaxLine": "1", "LateReports": "FALSE"},
        liveness=_FAILOVER_LIVENESS,
    ),
)

_LARGE = (
    _raft("four terms", MaxTerm="4"),
    _raft("after two leaders", MaxTerm="4", OldTerms="TRUE"),
    _raft("three terms, a crash", Lossy="{m1}", MaxCrashes="1", MaxTerm="3"),
    _raft("two members may crash", Lossy="{m1, m2}", MaxCrashes="2"),
    _raft("pre-vote, three terms", PreVote="TRUE", MaxTerm="3"),
    _raft("joint membership, 2 -> 2", Voters="{m1, m2}", Targets="{{m2, m3}}", MaxLog="4"),
    _raft(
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
        {**_SCHEDULING, "Jobs": '{"wide", "half", "long", "short"}', "Again": "TRUE"},
        _SCHEDULING_SAFETY,
    ),
    Model(
        "Scheduling",
        "no job starves, two CPUs",
        {**_ENDLESS, "Cpus": "2", "Jobs": '{"wide", "half", "long", "other"}'},
        _SCHEDULING_SAFETY,
        liveness=("NobodyStarves",),
    ),
    Model(
        "Scheduling", "no job starves under preemption", {**_CONTESTED, "MaxPlans": "1"}, liveness=("NobodyStarves",)
    ),
    Model("Failover", "leaders die twice", {**_FAILOVER, "MaxDeaths": "2"}, _FAILOVER_SAFETY),
    Model("Failover", "two submissions", {**_FAILOVER, "Requests": "{1, 2}", "MaxRestarts": "0"}, _FAILOVER_SAFETY),
    Model("Failover", "requests complete despite late reports", _FAILOVER, liveness=_FAILOVER_LIVENESS),
)

MODELS = (*_DEFAULT, *(msgspec.structs.replace(model, size="large") for model in _LARGE))


def _mutant(of: Model, bug: str, expected: str, **changes: str) -> Model:
    live = expected in of.liveness
    return msgspec.structs.replace(
        of,
        name=bug,
        bug=bug,
        expected=expected,
        constants={**of.constants, **changes},
        liveness=(expected,) if live else (),
        invariants=() if live else of.invariants,
        size="mutant",
    )


_PLAIN = _raft("")
_CRASH = _raft("", Lossy="{m1}", MaxCrashes="1")
_WIPE = msgspec.structs.replace(_raft("", Wipeable="{m1}", MaxCrashes="1"), invariants=("LeaderCompleteness",))
_CUT = msgspec.structs.replace(_raft("", PreVote="TRUE", Cut="{m1}"), invariants=(*_RAFT_SAFETY, "CutOffIsHarmless"))
_JOINT = _raft("", Voters="{m1}", Targets="{{m2, m3}}", MaxLog="3", Lossy="{m1}", MaxCrashes="1")
_JOB = Model("JobLifeCycle", "", {**_JOBS, "MaxRestarts": "1", "MaxFaults": "1"}, _JOB_SAFETY, _JOB_ACTIONS)
_STEP = Model("JobSteps", "", _STEPS, _STEP_SAFETY)
_PLAN = Model("Scheduling", "", _SCHEDULING, _SCHEDULING_SAFETY)
_STARVING = Model("Scheduling", "", _ENDLESS, liveness=("NobodyStarves",))
_OVER = Model("Failover", "", _FAILOVER, _FAILOVER_SAFETY)
_OVER_LIVE = Model(
    "Failover", "", {**_FAILOVER, "MaxLine": "1", "MaxRestarts": "0", "LateReports": "FALSE"},
    liveness=_FAILOVER_LIVENESS,
)  # fmt: skip

MUTANTS = (
    _mutant(_PLAIN, "vote twice", "ElectionSafety"),
    _mutant(_PLAIN, "shorter log wins", "LeaderCompleteness"),
    _mutant(_PLAIN, "commit an old term", "LeaderCompleteness", MaxTerm="4", OldTerms="TRUE"),
    _mutant(_PLAIN, "a follower commits unmatched entries", "StateMachineSafety", Appliers="{m1}"),
    _mutant(_PLAIN, "a follower truncates matching entries", "CommittedIsDurable"),
    _mutant(_WIPE, "a wiped member votes", "LeaderCompleteness"),
    _mutant(_WIPE, "a wiped member follows any leader", "LeaderCompleteness"),
    _mutant(_WIPE, "catch up to the commit index only", "LeaderCompleteness"),
    _mutant(_CRASH, "vote before durable", "ElectionSafety"),
    _mutant(_CRASH, "request votes before the term is durable", "ElectionSafety"),
    _mutant(_CRASH, "acknowledge before durable", "CommittedIsDurable"),
    _mutant(_JOINT, "joint consensus ignores the old voters", "CommittedIsDurable"),
    _mutant(_JOINT, "no joint configuration", "CommittedIsDurable"),
    _mutant(_CUT, "no pre-vote", "CutOffIsHarmless"),
    _mutant(_JOB, "requeue skips COMPLETING", "HeldExactly"),
    _mutant(_JOB, "start while completing", "HeldExactly", Wide="{}"),
    _mutant(_JOB, "node freed while the job runs", "NothingRunsUnknown"),
    _mutant(_JOB, "epilog reported before the job's end", "JudgedByItsOwnEnd"),
    _mutant(_JOB, "node returns with stale processes", "NothingRunsUnknown"),
    _mutant(_JOB, "returned node accepts a stale launch", "NothingRunsUnknown"),
    _mutant(_STEP, "two steps get the same resources", "NothingOverAllocated"),
    _mutant(_STEP, "a credential can be reused", "StartedOnce"),
    _mutant(_STEP, "epilog reported before a step's end", "TasksAreKnown"),
    _mutant(_STEP, "a credential outlives its job", "TasksAreKnown"),
    _mutant(_STEP, "steps outlive their job", "StepsWithinTheirJob"),
    _mutant(_PLAN, "plan applied without revalidation", "NeverOverAllocated"),
    _mutant(_PLAN, "a running job is started again", "NeverStartedTwice"),
    _mutant(_TERMS, "stale plan ignores a new reservation", "ReservationsHold"),
    _mutant(_TERMS, "preempt for a job no longer pending", "NobodyGivesWayInVain"),
    _mutant(_STARVING, "no backfill reservation", "NobodyStarves"),
    _mutant(_OVER, "answer before commit", "NoAcknowledgedJobIsLost"),
    _mutant(_OVER, "no request deduplication", "NoDoubleSubmission"),
    _mutant(_OVER, "node accepts a duplicate launch", "LaunchedOnce"),
    _mutant(_OVER, "node launches a job already killed", "NothingRunsUnwanted"),
    _mutant(_OVER, "reports omit the restart count", "ReportsCountForTheirOwnRun"),
    _mutant(_OVER_LIVE, "new leader drops outstanding work", "EveryLaunchHappens"),
)
