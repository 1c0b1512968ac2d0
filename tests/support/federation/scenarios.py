"""Scripted scenarios for a federation of two clusters, with output recorded from real Slurm.

Scenario files use the syntax of the accounting scenarios, and commands run on the cluster alpha. Additional lines:

    beta> COMMAND      run on beta
    aside COMMAND      run and leave out of the transcript
    fall               kill alpha's leader if alpha has three controllers
    stop NAME          stop that cluster's controllers; `start NAME` restarts them

`python -m tests.support.federation.scenarios NAME [RELEASE]` records `golden/NAME.RELEASE` from real Slurm.
"""

import re
import sys
from pathlib import Path

from tests.support.accounting.scenarios import format_transcript, read_scenario_commands
from tests.support.multi_cluster.sandbox import NEWER, OLDER, ClusterSpec, MultiClusterSandbox

SCENARIO_DIR = Path(__file__).parents[2] / "data/scenarios/federation"
SHELL_HELPERS = """
S() { name=$1; shift; sbatch --parsable -J $name -o /dev/null "$@" > $name; }
Q() { squeue -h -a --sibling -t all -O cluster:7,name:7,state:13,siblingsactive:12,siblingsviable:12 | sort; }
"""
"""S submits a job and saves its ID in a file. Q lists all job records."""
WAIT_LOOP = "until [ -e {0}.go ]; do sleep 0.2; done"
"""The expansion of `W NAME` in a job script."""
_JOB_ID = re.compile(r"\b\d{8,9}\b")


def cluster_specs(alpha: str, beta: str, controllers: int = 1) -> list[ClusterSpec]:
    """Return the two clusters that all scenarios use, given their software and alpha's controller count."""
    return [ClusterSpec("alpha", alpha, controllers), ClusterSpec("beta", beta)]


def run_scenario(name: str, sandbox: MultiClusterSandbox) -> str:
    """Run a scenario and return its transcript, with job IDs masked."""
    transcript = killed = ""
    for user, line in read_scenario_commands(SCENARIO_DIR / name, sandbox.clients):
        at = "beta" if line.startswith("beta> ") else "alpha"
        command = re.sub(r"\bW (\w+)", lambda matched: WAIT_LOOP.format(matched[1]), line.removeprefix("beta> "))
        match command.partition(" ")[::2]:
            case "until", condition:
                _wait(sandbox, condition, transcript)
            case "aside", rest:
                sandbox.check_output(rest)
            case "fall", _:
                if sandbox.members["alpha"].controllers > 1:
                    sandbox.kill(killed := sandbox.leader_of("alpha"))
            case "stop", cluster:
                for controller in set(sandbox.members[cluster].controller_names) - {killed}:
                    sandbox.kill(controller, "TERM")
            case "start", cluster:
                for controller in sandbox.members[cluster].controller_names:
                    sandbox.start(controller)
            case _:
                result = sandbox.try_run(SHELL_HELPERS + command, user or "root", at=at)
                transcript += format_transcript(user, line, result)
    return _JOB_ID.sub(lambda matched: f"ID_OF_{('ALPHA', 'BETA')[(int(matched[0]) >> 26) - 1]}", transcript)


def _wait(sandbox: MultiClusterSandbox, condition: str, transcript: str) -> None:
    """Wait up to 90 s for a shell condition. slurmctld checks remote dependencies only every 30 s."""
    if sandbox.try_run(f"{SHELL_HELPERS}until {{ {condition}; }} 2>/dev/null; do sleep 0.5; done", timeout_s=90).exit:
        raise AssertionError(
            f"{transcript}\nnever: {condition}\n{sandbox.try_run(SHELL_HELPERS + 'Q').stdout}\n{sandbox.logs()}"
        )


def golden_path(name: str, release: str) -> Path:
    """Return the path of the transcript recorded from real Slurm."""
    return SCENARIO_DIR / "golden" / f"{name}.{release}"


def run_on_slurm(name: str, release: str) -> str:
    """Run a scenario against real Slurm and return its transcript."""
    with MultiClusterSandbox(cluster_specs(release, release), backend=release, clients=release) as sandbox:
        return run_scenario(name, sandbox)


if __name__ == "__main__":
    for release_name in sys.argv[2:] or (OLDER, NEWER):
        golden_path(sys.argv[1], release_name).write_text(run_on_slurm(sys.argv[1], release_name))
