"""Run scripted scenarios that compare scheduling decisions with those of real slurmctld.

Scenarios use the format of `tests.support.accounting.scenarios` and may call the functions in `SHELL_FUNCTIONS`. In
addition, `see COMMAND` records a command's output after the scheduler has settled.

`python -m tests.support.scheduling.scenario RELEASE NAME...` records `golden/NAME.RELEASE` from real Slurm.
"""

import sys
import time
from collections import defaultdict
from pathlib import Path

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.accounting.scenarios import format_transcript, read_scenario_commands, read_scenario_conf
from tests.support.slurm.slurm_conf import NODES
from tests.support.waiting import until_loop

SCENARIO_DIR = Path(__file__).parents[2] / "data/scenarios/scheduling"
REAL_SLURM = Deployment("slurmdbd", "mariadb", "slurmctld", "slurmd")
FLURM_COMMANDS = ("scancel", "scontrol", "sinfo", "sprio", "scrontab", "sshare")
SETTLE_S, TIMEOUT_S = 4, 20
SHELL_FUNCTIONS = """\
job() { sbatch -Q -o /dev/null --wrap 'sleep 600' -J "$@"; }
id_of() { squeue -h -t all -n "$1" -o %A | sort | tail -n 1; }
queue() { squeue -h -S j -o "%j %T ${1:-%r}"; }
clear() { squeue -h -o %F | sort -ru | xargs -r scancel -Q; while squeue -h | grep -q .; do sleep 0.1; done; }
cancel() { for name; do scancel -n $name; done; }
acct() { sacctmgr -i "$@" > /dev/null; sleep $LAG; }
reserve() { name=$1; shift; scontrol create res reservation=$name start=now duration=60 "$@" > /dev/null; }
setting() { for e; do sed -i "/^${e%%=*}=/d" $CONF; echo "$e" >> $CONF; done; scontrol reconfigure; sleep $LAG; }
tune() { setting "$AT_ONCE,$1"; }
given() { runs $1; scontrol -d show job $(id_of $1) | sed -nE 's/,[a-z0-9:]+:0.IDX:.$//; s/^ *Nodes=//p'; }
runs() { until squeue -ht R -n $1 | grep -q .; do sleep 0.1; done; }
unreserve() { for name; do scontrol delete reservation=$name; done; }
timeless() { sed -E 's/20[0-8][0-9]-[0-9-]+T[0-9:]+/TIME/g; s/\\b7[0-9]{4}\\b/ID/g'; }
reserved() { scontrol -o show res "$@" | timeless | sed -E 's# \\w+=(.null.|n/a)| +NodeName=.. CoreIDs=\\S+##g'; }
"""
_FAST_SCHEDULING = "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,bf_interval=1"


def scenario_path(name: str) -> Path:
    """Return the file of a scheduling or resource scenario."""
    return next(
        path for directory in (SCENARIO_DIR, SCENARIO_DIR.with_name("resources")) if (path := directory / name).exists()
    )


def cluster_for_scenario(name: str, daemons: Deployment, release: str) -> AccountingSandbox:
    """Build a four-node cluster with the scenario's configuration."""
    conf = read_scenario_conf(scenario_path(name))
    scheduler_params = [line.partition("=")[2] for line in conf if line.startswith("SchedulerParameters")]
    others = [line for line in conf if not line.startswith("SchedulerParameters")]
    return AccountingSandbox(daemons, release, (",".join([_FAST_SCHEDULING, *scheduler_params]), *others), NODES)


def run_scenario(
    name: str, cluster: AccountingSandbox, expected: str | None = None, *, own_commands: bool = False
) -> str:
    """Run a scenario and return its terminal transcript, with one paragraph per command.

    `see` repeats its command until the output matches `expected` or, without that, stops changing. `own_commands`
    selects FLURM's client commands instead of Slurm's.
    """
    shell = (
        f"LAG={0 if cluster.deployment.backend == 'embedded' else 1} AT_ONCE={_FAST_SCHEDULING} "
        f"CONF=/etc/slurm/slurm.conf\n{SHELL_FUNCTIONS}"
    )
    shell += "".join(f'{program}() {{ flurm {program} "$@"; }}\n' for program in FLURM_COMMANDS) * own_commands
    transcript: list[str] = []

    def run(user: str, command: str) -> str:
        return (
            format_transcript(user, command, cluster.try_run(shell + command, user or "root", host=own_commands))
            .replace("\n\n", "\n")
            .strip()
        )

    for user, line in read_scenario_commands(scenario_path(name), cluster.release):
        if line.startswith("until "):
            cluster.check_output(shell + until_loop(line.removeprefix("until ")), timeout_s=200)
            continue
        command, since_s = line.removeprefix("see "), time.monotonic()
        output, expected_output = run(user, command), expected and expected.strip().split("\n\n")[len(transcript)]
        while (
            command != line
            and output != expected_output
            and time.monotonic() - since_s < (TIMEOUT_S if expected_output else SETTLE_S)
        ):
            time.sleep(0.2)
            previous, output = output, run(user, command)
            since_s = since_s if expected_output or output == previous else time.monotonic()
        transcript.append(output)
    return "\n\n".join(transcript) + "\n"


def golden_path(name: str, release: str) -> Path:
    """Return the path of real Slurm's recorded output for a scenario."""
    return scenario_path(name).parent / "golden" / f"{name}.{release}"


def distinct_recordings(cases: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return one of the (scenario, release) `cases` for each distinct recording, rotating through the releases.

    If real Slurm's output is the same in two releases, FLURM would only repeat its decisions for other clients.
    """
    by_recording = defaultdict(list)
    for name, release in sorted(cases):
        by_recording[name, golden_path(name, release).read_text()].append((name, release))
    return [equal_cases[number % len(equal_cases)] for number, equal_cases in enumerate(by_recording.values())]


def assert_matches_golden(name, release, daemons, **options):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    expected = golden_path(name, release).read_text()
    with cluster_for_scenario(name, daemons, release) as cluster:
        assert run_scenario(name, cluster, expected, **options) == expected


if __name__ == "__main__":
    for scenario_name in sys.argv[2:]:
        with cluster_for_scenario(scenario_name, REAL_SLURM, sys.argv[1]) as real:
            golden_path(scenario_name, real.release).write_text(run_scenario(scenario_name, real))
