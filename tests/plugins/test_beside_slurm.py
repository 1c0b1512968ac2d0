"""One story with the tests' own plugin, by Debian's clients: on Slurm, on FLURM, and on FLURM with Slurm's nodes. Then
by FLURM's own commands. What users see has to be the same, and so has all that the plugin is told."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.plugins.site import Site
from tests.slurm.cluster import RELEASES
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

SHOW = 'env | grep -E "^(PROBE|SLURM_SPANK)" | sort; ulimit -n'
OF_SLURMS_INSIDES = ("_fork_all_tasks", "unblock task", "_exec_wait_child", "job_manager: exiting")
CHANCE = (
    "queued and waiting",
    "has been allocated",
    "job allocation",
    "are ready for job",
    "Required node not",
    "has been revoked",
)
OVERTAKEN = ("Exited with", "exit 1", "slurmstepd")
"""What srun may not stay for once it has heard, on another connection, that the launch has failed."""


def told(site: Site) -> list[str]:
    """Without what is a slip of Slurm's: 22.05 tells options twice, 24.11 has uid 99 in srun, and both let every
    other option through to Prolog. Nor does it count what an option without an argument has, or who ends first."""
    site.settle()
    text = re.sub(r" SPANK__SLURM\S*|(?<=option 2) \S*|(?<=task_exit) call=\d", "", "\n".join(site.notes()))
    return sorted({*text.replace("JOB_UID=99 JOB_GID=99", "JOB_UID=1001 JOB_GID=1001").splitlines()})


def lines(text: str, *without: str) -> list[str]:
    return [line for line in text.splitlines() if not any(each in line for each in (*CHANCE, *without))]


def all_goes_well(site: Site) -> dict[str, object]:
    seen: dict[str, object] = {"the daemons' start": told(site)}
    for command in ("srun", "sbatch", "salloc"):
        seen[f"{command} --help"] = site.say(
            f"{command} --help | sed -n '/by plugins/,/new-root/p' | tr -d '][' | tr -s ' '"
        )
    site.notes()
    task = f"sh -c '[ $SLURM_PROCID = 1 ] && exit 3; {SHOW}' last"
    said = site.say(f"PROBE_GONE=1 srun -w n1 -n2 -l --colour=red --be-loud --tabled=3 {task}")
    seen["srun"] = sorted(lines(said)), told(site)
    seen["two nodes"] = sorted(lines(site.say("srun -w n1,n2 --col blue printenv PROBE_TASK"))), told(site)
    site.write("/mnt/alice/job", f"#!/bin/sh\n#SBATCH --colour=red\n{SHOW}\nsrun sh -c '{SHOW}'\n", "alice")
    seen["sbatch"] = site.batch("-c2 --be-loud job"), [each for each in told(site) if "STEPID=0" not in each]
    seen["salloc"] = lines(site.say(f"salloc -w n1 --colour=red srun sh -c '{SHOW}'")), told(site)
    return seen


def commands_refuse(site: Site) -> dict[str, object]:
    seen: dict[str, object] = {}
    for command, context in (("srun", "local"), ("sbatch --wrap", "allocator"), ("salloc", "allocator")):
        seen[f"{command}: a bad argument"] = site.say(f"{command} true".replace(" ", " --colour=bad ", 1))
        for hook in ("init", "init_post_opt"):
            seen[f"{command} itself: {hook}"] = site.say(f"PROBE=fail:{context}.{hook} {command} true")
    seen["a table is for srun"] = site.say("sbatch --tabled=1 --wrap true 2>&1 | head -1 | cut -d= -f1")
    seen["local_user_init"] = lines(site.say("PROBE=fail:local.local_user_init srun -w n1 true"))
    seen["what plugins say here"] = lines(site.say("PROBE=say:local.init srun -w n1 true"))
    return seen


def nodes_refuse(site: Site) -> dict[str, object]:
    seen: dict[str, object] = {}
    site.settle()
    for hook in ("user_init", "task_init"):
        seen[f"says in {hook}"] = sorted(lines(site.say(f"PROBE=say:remote.{hook} srun -w n1 echo ran")))
    seen["more than 0"] = sorted(lines(site.say("PROBE=one:remote.task_init srun -w n1 echo ran")))
    for hook in ("init", "user_init", "task_init", "task_exit"):
        said = site.say(f"PROBE=fail:remote.{hook} srun -w n1 echo ran")
        seen[f"srun: {hook}"] = sorted(lines(said, *(OVERTAKEN if hook == "user_init" else ())))
    for hook in ("init", "user_init", "task_init_privileged", "task_post_fork", "task_init", "exit"):
        said = site.batch("--wrap 'echo ran'", f"PROBE=fail:remote.{hook}").replace("slurmstepd-n1", "slurmstepd")
        seen[f"sbatch: {hook}"] = lines(said, *OF_SLURMS_INSIDES), site.aftermath()
    for hook in ("job_epilog", "job_prolog"):
        seen[hook] = "ran\n" in site.batch("--wrap 'echo ran'", f"PROBE=fail:job_script.{hook}"), site.aftermath()
    return seen


def story(release: str, controller: str, daemon: str, *chapters, own_commands: bool = False) -> dict[str, object]:
    with Site(release, controller, daemon) as site:
        if own_commands:
            site.with_own_commands()
        return {name: value for chapter in chapters for name, value in chapter(site).items()}


@pytest.mark.parametrize("release", RELEASES)
def test_plugins_fare_as_with_slurm(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with ThreadPoolExecutor() as pool:
        real = pool.submit(story, release, "slurmctld", "slurmd", all_goes_well, commands_refuse, nodes_refuse)
        others = [
            pool.submit(story, release, "flurm", "flurmd", all_goes_well, commands_refuse, nodes_refuse),
            pool.submit(story, release, "flurm", "slurmd", all_goes_well),
        ]
        if release == "22.05":  # whose words FLURM's commands have
            chapters = (all_goes_well, commands_refuse)
            others.append(pool.submit(story, release, "flurm", "flurmd", *chapters, own_commands=True))
    expected = real.result()
    assert "0: PROBE_TASK=0,3003" in expected["srun"][0] and "0: 77" in expected["srun"][0]
    assert ("0: PROBE_BEFORE=set" in expected["srun"][0]) == (release == "24.11")
    if release == "22.05":  # it calls a job completed that has never run; FLURM does as 24.11
        for hook in ("init", "user_init", "task_post_fork"):
            said, aftermath = expected[f"sbatch: {hook}"]
            expected[f"sbatch: {hook}"] = said, aftermath.replace("COMPLETED Restarts=0", "PENDING Restarts=1")
    for hook in ("user_init", "task_post_fork"):  # Slurm drains the node; FLURM treats these as faults of the job.
        said, aftermath = expected[f"sbatch: {hook}"]
        expected[f"sbatch: {hook}"] = said, aftermath.replace("batch job complete failure", "none")
    for other in others:
        seen = other.result()
        assert seen == {name: expected[name] for name in seen}
