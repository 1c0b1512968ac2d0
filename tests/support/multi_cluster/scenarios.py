"""Scripted multi-cluster scenarios, with output recorded from real Slurm.

Scenario files use the syntax of the accounting scenarios, and commands run on the cluster alpha. Additional lines:

    aside COMMAND      run with Slurm's clients and leave out of the transcript
    slurm COMMAND      run with Slurm's clients even if the scenario uses FLURM's
    kill NAME          kill a controller or node daemon; `start NAME` restarts it

`python -m tests.support.multi_cluster.scenarios NAME...` records `golden/NAME.RELEASE` from real Slurm.
"""

import re
import sys
from pathlib import Path

from tests.support.accounting.scenarios import format_transcript, read_scenario_commands
from tests.support.multi_cluster.sandbox import NEWER, OLDER, ClusterSpec, MultiClusterSandbox

SCENARIO_DIR = Path(__file__).parents[2] / "data/scenarios/multi_cluster"
_PRIORITIES = ("PriorityType=priority/multifactor", "PriorityWeightPartition=1000")
_JOB_ID = re.compile(r"\b([12]00\d\d|\d{8,9})\b")
_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")


def cluster_specs(alpha: str, beta: str) -> list[ClusterSpec]:
    """Return the two clusters that all scenarios use, given the software that each runs."""
    return [
        ClusterSpec("alpha", alpha, conf=(*_PRIORITIES, "FirstJobId=10001")),
        ClusterSpec("beta", beta, nodes=2, conf=(*_PRIORITIES, "FirstJobId=20001")),
    ]


def run_scenario(name: str, sandbox: MultiClusterSandbox, release: str) -> str:
    """Run a scenario and return its transcript, with job IDs and timestamps masked."""
    transcript = ""
    for user, line in read_scenario_commands(SCENARIO_DIR / name, release):
        match line.partition(" ")[::2]:
            case "until", condition:
                sandbox.wait_until(condition, clients=release)
            case "aside", command:
                sandbox.check_output(command, user or "root", clients=release)
            case "kill" | "start" as action, daemon:
                getattr(sandbox, action)(daemon)
            case "slurm", command:
                transcript += format_transcript(
                    user, command, sandbox.try_run(command, user or "root", clients=release)
                )
            case _:
                transcript += format_transcript(user, line, sandbox.try_run(line, user or "root"))
    return _JOB_ID.sub(lambda id_match: _mask_job_id(int(id_match[0])), _TIMESTAMP.sub("MOMENT", transcript))


def _mask_job_id(job_id: int) -> str:
    """Return a placeholder that names the job's cluster.

    Job IDs cannot be compared, because slurmctld consumes one for each will-run request.
    """
    return f"ID_OF_{'ALPHA' if (job_id >> 26 or job_id // 10_000) == 1 else 'BETA'}"


def golden_path(name: str, release: str) -> Path:
    """Return the path of the transcript recorded from real Slurm."""
    return SCENARIO_DIR / "golden" / f"{name}.{release}"


def run_on_slurm(name: str, release: str) -> str:
    """Run a scenario against real Slurm and return its transcript."""
    with MultiClusterSandbox(cluster_specs(release, release), backend=release, clients=release) as sandbox:
        return run_scenario(name, sandbox, release)


if __name__ == "__main__":
    for scenario_name in sys.argv[1:]:
        for release_name in (OLDER, NEWER):
            golden_path(scenario_name, release_name).write_text(run_on_slurm(scenario_name, release_name))
