"""A SPANK scenario that must give the same user output and plugin callbacks on FLURM as on Slurm.

It runs with Debian's clients on Slurm, on FLURM and on FLURM with slurmd nodes, and then with FLURM's commands.
"""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.slurm.cluster import RELEASES
from tests.support.slurm.prerequisites import skip_reason
from tests.support.spank.spank_cluster import SpankCluster
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

SHOW_ENV = 'env | grep -E "^(PROBE|SLURM_SPANK)" | sort; ulimit -n'
SLURM_INTERNAL_MESSAGES = ("_fork_all_tasks", "unblock task", "_exec_wait_child", "job_manager: exiting")
TIMING_DEPENDENT = (
    "queued and waiting",
    "has been allocated",
    "job allocation",
    "are ready for job",
    "Required node not",
    "has been revoked",
)
AFTER_LAUNCH_FAILURE = ("Exited with", "exit 1", "slurmstepd")
"""Output that srun may not wait for once another connection has reported that the launch failed."""


def plugin_calls(site: SpankCluster) -> list[str]:
    """Return the sorted, distinct lines of the probe log, with Slurm's bugs masked.

    22.05 delivers options twice, 24.11 reports uid 99 in srun, and both leak every other option to the Prolog. The
    value of an option without an argument and the order in which tasks exit are also ignored.
    """
    site.wait_until_idle()
    text = re.sub(r" SPANK__SLURM\S*|(?<=option 2) \S*|(?<=task_exit) call=\d", "", "\n".join(site.take_probe_log()))
    return sorted({*text.replace("JOB_UID=99 JOB_GID=99", "JOB_UID=1001 JOB_GID=1001").splitlines()})


def stable_lines(text: str, *ignored: str) -> list[str]:
    """Return the lines of `text` that are neither timing-dependent nor contain an `ignored` string."""
    return [line for line in text.splitlines() if not any(entry in line for entry in (*TIMING_DEPENDENT, *ignored))]


def run_success_cases(site: SpankCluster) -> dict[str, object]:
    results: dict[str, object] = {"the daemons' start": plugin_calls(site)}
    for command in ("srun", "sbatch", "salloc"):
        results[f"{command} --help"] = site.get_output(
            f"{command} --help | sed -n '/by plugins/,/new-root/p' | tr -d '][' | tr -s ' '"
        )
    site.take_probe_log()
    task = f"sh -c '[ $SLURM_PROCID = 1 ] && exit 3; {SHOW_ENV}' last"
    output = site.get_output(f"PROBE_GONE=1 srun -w n1 -n2 -l --colour=red --be-loud --tabled=3 {task}")
    results["srun"] = sorted(stable_lines(output)), plugin_calls(site)
    results["two nodes"] = (
        sorted(stable_lines(site.get_output("srun -w n1,n2 --col blue printenv PROBE_TASK"))),
        plugin_calls(site),
    )
    site.write("/mnt/alice/job", f"#!/bin/sh\n#SBATCH --colour=red\n{SHOW_ENV}\nsrun sh -c '{SHOW_ENV}'\n", "alice")
    results["sbatch"] = (
        site.run_batch_job("-c2 --be-loud job"),
        [entry for entry in plugin_calls(site) if "STEPID=0" not in entry],
    )
    results["salloc"] = (
        stable_lines(site.get_output(f"salloc -w n1 --colour=red srun sh -c '{SHOW_ENV}'")),
        plugin_calls(site),
    )
    return results


def run_client_failures(site: SpankCluster) -> dict[str, object]:
    results: dict[str, object] = {}
    for command, context in (("srun", "local"), ("sbatch --wrap", "allocator"), ("salloc", "allocator")):
        results[f"{command}: a bad argument"] = site.get_output(f"{command} true".replace(" ", " --colour=bad ", 1))
        for hook in ("init", "init_post_opt"):
            results[f"{command} itself: {hook}"] = site.get_output(f"PROBE=fail:{context}.{hook} {command} true")
    results["a table is for srun"] = site.get_output("sbatch --tabled=1 --wrap true 2>&1 | head -1 | cut -d= -f1")
    results["local_user_init"] = stable_lines(site.get_output("PROBE=fail:local.local_user_init srun -w n1 true"))
    results["what plugins say here"] = stable_lines(site.get_output("PROBE=say:local.init srun -w n1 true"))
    return results


def run_node_failures(site: SpankCluster) -> dict[str, object]:
    results: dict[str, object] = {}
    site.wait_until_idle()
    for hook in ("user_init", "task_init"):
        results[f"says in {hook}"] = sorted(
            stable_lines(site.get_output(f"PROBE=say:remote.{hook} srun -w n1 echo ran"))
        )
    results["more than 0"] = sorted(stable_lines(site.get_output("PROBE=one:remote.task_init srun -w n1 echo ran")))
    for hook in ("init", "user_init", "task_init", "task_exit"):
        output = site.get_output(f"PROBE=fail:remote.{hook} srun -w n1 echo ran")
        results[f"srun: {hook}"] = sorted(stable_lines(output, *(AFTER_LAUNCH_FAILURE if hook == "user_init" else ())))
    for hook in ("init", "user_init", "task_init_privileged", "task_post_fork", "task_init", "exit"):
        output = site.run_batch_job("--wrap 'echo ran'", f"PROBE=fail:remote.{hook}").replace(
            "slurmstepd-n1", "slurmstepd"
        )
        results[f"sbatch: {hook}"] = stable_lines(output, *SLURM_INTERNAL_MESSAGES), site.summarise_and_reset()
    for hook in ("job_epilog", "job_prolog"):
        results[hook] = (
            "ran\n" in site.run_batch_job("--wrap 'echo ran'", f"PROBE=fail:job_script.{hook}"),
            site.summarise_and_reset(),
        )
    return results


def run_phases(release: str, controller: str, daemon: str, *phases, flurm_commands: bool = False) -> dict[str, object]:
    """Start a cluster, run each phase on it and return the merged results by label."""
    with SpankCluster(release, controller, daemon) as site:
        if flurm_commands:
            site.use_flurm_commands()
        return {name: value for phase in phases for name, value in phase(site).items()}


@pytest.mark.parametrize("release", RELEASES)
def test_plugin_behaviour_matches_slurm(release):
    if reason := skip_reason(release):
        pytest.skip(reason)
    with ThreadPoolExecutor() as pool:
        real = pool.submit(
            run_phases, release, "slurmctld", "slurmd", run_success_cases, run_client_failures, run_node_failures
        )
        others = [
            pool.submit(
                run_phases, release, "flurm", "flurmd", run_success_cases, run_client_failures, run_node_failures
            ),
            pool.submit(run_phases, release, "flurm", "slurmd", run_success_cases),
        ]
        if release == "22.05":  # FLURM's commands use the messages of 22.05.
            phases = (run_success_cases, run_client_failures)
            others.append(pool.submit(run_phases, release, "flurm", "flurmd", *phases, flurm_commands=True))
    expected = real.result()
    assert "0: PROBE_TASK=0,3003" in expected["srun"][0] and "0: 77" in expected["srun"][0]
    assert ("0: PROBE_BEFORE=set" in expected["srun"][0]) == (release == "24.11")
    if release == "22.05":  # 22.05 marks a job that never ran as completed; FLURM follows 24.11.
        for hook in ("init", "user_init", "task_post_fork"):
            output, summary = expected[f"sbatch: {hook}"]
            expected[f"sbatch: {hook}"] = output, summary.replace("COMPLETED Restarts=0", "PENDING Restarts=1")
    for hook in ("user_init", "task_post_fork"):  # Slurm drains the node; FLURM treats these as faults of the job.
        output, summary = expected[f"sbatch: {hook}"]
        expected[f"sbatch: {hook}"] = output, summary.replace("batch job complete failure", "none")
    for other in others:
        results = other.result()
        assert results == {name: expected[name] for name in results}
