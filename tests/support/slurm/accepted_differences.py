"""Intentional differences between the output of FLURM and of slurmctld, each with its reason.

The differences are applied to the golden output before the comparison, so FLURM's variant is tested as exactly as the
rest. An entry that no longer matches its golden file fails the scenario.
"""

from dataclasses import dataclass, replace

from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.scenarios import ScenarioStep


@dataclass(frozen=True)
class AcceptedDifference:
    """A scenario command for which FLURM prints `flurm_text` where Slurm prints `slurm_text`.

    If `exit` is set, it replaces the recorded exit status.
    """

    scenario: str
    command: str
    slurm_text: str
    flurm_text: str
    reason: str
    releases: tuple[str, ...] = ALL_RELEASES
    exit: int | None = None


_NEWEST = ("26.05",)
ACCEPTED_DIFFERENCES = (
    AcceptedDifference(
        "sbatch-test_only_starts_nothing",
        "sbatch --test-only -N 3 -t 5 -p debug --wrap true",
        "Job <J+1> to start",
        "Job <J+0> to start",
        "a forecast only reads: it uses up no job id and writes nothing to the log",
    ),
    AcceptedDifference(
        "refusal-more_nodes_than_there_are",
        "scontrol -o show job | grep JobName=toomany | grep -oE '(JobState|Reason|NumNodes|TRES)=[^ ]*'",
        "JobState=FAILED\nReason=BadConstraints\nNumNodes=9\nTRES=cpu=9,mem=900M,node=9,billing=9\nTRES=(null)\n"
        "JobState=FAILED\nReason=BadConstraints\nNumNodes=4\nTRES=cpu=4,mem=400M,node=4,billing=4\nTRES=(null)\n",
        "",
        "a refused submission leaves no record: it was never in the log, so nothing can be lost or replayed",
        releases=("24.11",),
        exit=1,
    ),
    AcceptedDifference(
        "scontrol-show_config",
        "scontrol show config",
        "HASH_VAL                = <...>\n",
        "",
        "clients compare their slurm.conf with the controller's by it; FLURM's configuration need not be that file",
    ),
    AcceptedDifference(
        "scontrol-show_config",
        "scontrol show config",
        "AuthInfo                = (null)",
        "AuthInfo                = socket=/mnt/cluster/flurm/munge.socket.2",
        "FLURM serves a MUNGE socket of its own and says where",
    ),
    AcceptedDifference(
        "scontrol-show_config",
        "scontrol show config",
        "MPI Plugins Configuration:\n"
        "PMIxCliTmpDirBase       = (null)\n"
        "PMIxCollFence           = (null)\n"
        "PMIxDebug               = 0\n"
        "PMIxDirectConn          = yes\n"
        "PMIxDirectConnEarly     = no\n"
        "PMIxDirectConnUCX       = no\n"
        "PMIxDirectSameArch      = no\n"
        "PMIxEnv                 = (null)\n"
        "PMIxFenceBarrier        = no\n"
        "PMIxNetDevicesUCX       = (null)\n"
        "PMIxTimeout             = 300\n"
        "PMIxTlsUCX              = (null)\n",
        "",
        "FLURM has no MPI plugins to configure",
        releases=("24.11",),
    ),
    *(
        AcceptedDifference(
            scenario, command, "state transition", "state specified", "one refusal for all releases", _NEWEST
        )
        for scenario, command in (
            ("scontrol-node_states", "scontrol update nodename=n1 state=resume"),
            (
                "scontrol-nodes_are_resumed_though_some_of_them_need_not_be",
                "scontrol update nodename=n[1-4] state=resume",
            ),
        )
    ),
    AcceptedDifference(
        "sbatch-nodes_tasks_and_cpus",
        "scontrol show job $C",
        "NumNodes=3-3",
        "NumNodes=3",
        "FLURM makes up no greatest number of nodes for a job that names none",
        _NEWEST,
    ),
    AcceptedDifference(
        "partition-oversubscribe_force",
        "squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N|%h'",
        "10M||OK",
        "10M||YES",
        "a job that will be made to share says so while it waits, as under older releases",
        _NEWEST,
    ),
)


def apply_accepted_differences(release: str, scenario: str, steps: list[ScenarioStep]) -> list[ScenarioStep]:
    """Return Slurm's recorded steps with the accepted differences applied.

    Raises ValueError if a difference no longer matches the recording.
    """
    for difference in ACCEPTED_DIFFERENCES:
        if difference.scenario == scenario and release in difference.releases:
            steps = _apply_difference(difference, steps)
    return steps


def _apply_difference(difference: AcceptedDifference, steps: list[ScenarioStep]) -> list[ScenarioStep]:
    changed = list(steps)
    for index, step in enumerate(steps):
        if step.command != difference.command or difference.slurm_text not in step.stdout + "\0" + step.stderr:
            continue
        changed[index] = replace(
            step,
            stdout=step.stdout.replace(difference.slurm_text, difference.flurm_text),
            stderr=step.stderr.replace(difference.slurm_text, difference.flurm_text),
            exit=step.exit if difference.exit is None else difference.exit,
        )
        return changed
    raise ValueError(
        f"{difference.scenario}: real Slurm did not say {difference.slurm_text!r}; take the difference out"
    )
