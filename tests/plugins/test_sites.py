"""Whole clusters: the page's first configuration with a public plugin, and what no story beside Slurm shows."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.plugins.site import CONF, NOTES, STACK, Site, build
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import CLUSTER_DIR, PATH, Sandbox
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

PAGE = Path(__file__).parents[2] / "docs/administration/spank.md"
ASKS_LIBSLURM = r"""
#include <slurm/slurm.h>
#include <slurm/spank.h>
SPANK_PLUGIN(asks, 1)
int slurm_spank_user_init(spank_t spank, int count, char **arguments)
{
    job_info_msg_t *found;
    uint32_t id;
    spank_get_item(spank, S_JOB_ID, &id);
    return slurm_load_job(&found, id, SHOW_ALL) ? -1 : spank_setenv(spank, "ASKED", found->job_array->comment, 1);
}
"""

pytestmark = [
    pytest.mark.slurm,
    thorough_only,
    pytest.mark.skipif(bool(why_not("22.05")), reason=str(why_not("22.05"))),
]


@pytest.fixture(scope="module")
def site():
    around = f"PrologSlurmctld={CLUSTER_DIR}/around"
    with Site(
        "22.05", "flurm", "flurmd", conf=(*CONF, around, "PrologEpilogTimeout=8", "UnkillableStepTimeout=10")
    ) as made:
        yield made


def test_the_first_configuration_runs_debians_plugin_for_pbs():
    lines = re.search(r"^```sh\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)[1]
    with Sandbox(munged=False) as machine:
        own = "mkdir /run/etc /run/work; mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work etc /etc"
        done = machine.run(f"set -e; {own}; for each in /var/lib /var/log /var/spool; do mount -t tmpfs t $each; done")
        assert done.exit == 0, done
        done = machine.run(f"set -e; {lines}", env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=120)
        assert done.stdout.splitlines()[-1:] == ["first"], done
        job = "flurm sbatch --wait --array=7 -o out --wrap 'echo $PBS_ARRAY_INDEX $PBS_O_WORKDIR'"
        machine.run(job, env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=120)
        assert machine.read("/mnt/root/out") == "7 /mnt/root\n"


def test_the_controllers_prolog_has_what_a_plugin_has_set(site):
    site.batch("--wrap true", "PROBE=told")
    assert "prolog_slurmctld SPANK_PROBE=told" in site.notes()


@pytest.mark.parametrize("how", ["crash", "hang"])
def test_a_broken_hook_before_a_job_holds_that_job_and_drains_no_node(site, how):
    assert "ran" not in site.batch("--wrap 'echo ran'", f"PROBE={how}:job_script.job_prolog")
    assert site.aftermath() == "JobState=PENDING Restarts=1 none"


def test_one_after_a_job_costs_nothing(site):
    assert site.batch("--wrap 'echo ran'", "PROBE=crash:job_script.job_epilog") == "ran\n"
    assert site.aftermath() == "JobState=COMPLETED Restarts=0 none"


@pytest.mark.parametrize("hook", ["init", "user_init", "task_post_fork"])
def test_a_step_whose_plugin_crashes_is_not_launched_and_the_next_one_is(site, hook):
    said = site.say(f"salloc -Q -w n1 -n2 sh -c 'PROBE=crash:remote.{hook} srun echo ran; srun echo next'")
    assert f"killed by signal 11 in or after {hook}()" in said
    assert "launch failed" in said and "ran\n" not in said and said.endswith("next\nnext\n")


def test_a_step_whose_plugin_hangs_ends_when_it_is_cancelled(site):
    site.notes()
    site.say("PROBE=hang:remote.user_init srun -w n1 -n2 true > /dev/null 2>&1 &")
    site.until(f"grep -q ^remote.user_init {NOTES}")
    site.say("scancel -u alice")
    assert site.aftermath() == "JobState=CANCELLED Restarts=0 none"


def test_a_failing_plugin_is_heard_by_flurms_own_srun(site):
    site.open_to_others(Path(os.__file__), Path(sys.executable).resolve(), PAGE)
    said = site.say(f"PROBE=fail:remote.user_init {PROGRAMS}/flurm srun -Q -w n1 echo ran")
    assert "user_init() failed with rc=-1" in said and "launch failed: Slurmd could not execve job" in said


def test_tasks_with_plugins_have_terminals_labels_and_pmi(site):
    site.say("srun -n2 -l -o labelled printenv PROBE_USER")
    assert sorted(site.read("/mnt/alice/labelled").splitlines()) == ["0: set", "1: set"]
    assert "/dev/pts/" in site.say("script -qc 'srun --pty tty' /dev/null")
    assert site.say("srun --mpi=pmi2 sh -c 'readlink /proc/self/fd/$PMI_FD'").startswith("socket:")


def test_no_process_of_a_task_keeps_a_way_back_to_root(site):
    ids = "cat /proc/[0-9]*/status 2>/dev/null | grep ^Uid: | grep 1001 | sort -u | xargs"
    site.say(f"srun -l -o ids sh -c '{ids}'")
    assert site.read("/mnt/alice/ids") == "0: Uid: 1001 1001 1001 1001\n"


def test_a_reconfiguration_brings_a_plugin_that_calls_libslurm(site, tmp_path):
    (tmp_path / "asks.c").write_text(ASKS_LIBSLURM)
    build(tmp_path / "asks.c", site.outside(f"{CLUSTER_DIR}/asks.so"))
    site.notes()
    site.write("/etc/slurm/plugstack.conf", f"{STACK}required asks.so\n")
    site.say("scontrol reconfigure", "root")
    site.until(f"[ $(cat {CLUSTER_DIR}/n[12].out.log | grep -c 'node daemon reconfigured') = 2 ]")
    assert site.read(NOTES).count("slurmd.slurmd_exit") == 2
    assert site.batch("--comment=hello --wrap 'echo $ASKED'") == "hello\n"


def test_a_node_without_a_configuration_gets_the_controllers_plugstack():
    with Site("22.05", "flurm", "flurmd", conf=(*CONF, "SlurmctldParameters=enable_configless")) as site:
        bare = f"mount -t tmpfs t /etc/slurm; exec {PROGRAMS}/flurm slurmd -D -N n3 --conf-server 127.0.0.1"
        site.run(f"mount -t tmpfs t /etc/munge; cp {CLUSTER_DIR}/munge.key /etc/munge")
        site.spawn(["unshare", "-m", "sh", "-c", bare], f"{CLUSTER_DIR}/n3.out.log")
        assert site.say("srun -Q -w n3 printenv PROBE_USER") == "set\n"


def test_commands_import_nothing_of_it_where_there_are_no_plugins(tmp_path):
    (tmp_path / "flurm.toml").write_text("[flurm]\n")
    (tmp_path / "plugstack.conf").write_text("include plugstack.conf.d/*.conf\n")
    code = "import sys, flurm.client.main as m; m.run('srun', ['--help']); assert 'flurm.node.spank' not in sys.modules"
    subprocess.run([PROGRAMS / "python", "-c", code], env={"FLURM_CONF": str(tmp_path / "flurm.toml")}, check=True)
