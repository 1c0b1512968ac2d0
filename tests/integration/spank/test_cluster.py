"""SPANK on whole clusters: the documented example, and cases that the comparison with Slurm does not cover."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, PATH, Sandbox
from tests.support.spank.spank_cluster import CONF, PLUGSTACK_CONF, PROBE_LOG, SpankCluster, build_plugin
from tests.thorough import thorough_only

PAGE = Path(__file__).parents[3] / "docs/administration/site-scripts.md"
LIBSLURM_PLUGIN_SOURCE = r"""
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
    pytest.mark.skipif(bool(skip_reason("22.05")), reason=str(skip_reason("22.05"))),
]


@pytest.fixture(scope="module")
def site():
    prolog_line = f"PrologSlurmctld={CLUSTER_DIR}/around"
    with SpankCluster(
        "22.05", "flurm", "flurmd", conf=(*CONF, prolog_line, "PrologEpilogTimeout=8", "UnkillableStepTimeout=10")
    ) as cluster:
        yield cluster


def test_documented_example_runs_debian_pbs_plugin():
    lines = re.search(r"^```sh\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)[1]
    with Sandbox(munged=False) as sandbox:
        overlay_etc = (
            "mkdir /run/etc /run/work; mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work etc /etc"
        )
        result = sandbox.run(
            f"set -e; {overlay_etc}; for each in /var/lib /var/log /var/spool; do mount -t tmpfs t $each; done"
        )
        assert result.exit == 0, result
        result = sandbox.run(f"set -e; {lines}", env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=120)
        assert result.stdout.splitlines()[-1:] == ["first"], result
        job = "flurm sbatch --wait --array=7 -o out --wrap 'echo $PBS_ARRAY_INDEX $PBS_O_WORKDIR'"
        sandbox.run(job, env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=120)
        assert sandbox.read("/mnt/root/out") == "7 /mnt/root\n"


def test_controller_prolog_gets_variables_set_by_plugin(site):
    site.run_batch_job("--wrap true", "PROBE=told")
    assert "prolog_slurmctld SPANK_PROBE=told" in site.take_probe_log()


@pytest.mark.parametrize("action", ["crash", "hang"])
def test_broken_prolog_hook_holds_job_without_draining_node(site, action):
    assert "ran" not in site.run_batch_job("--wrap 'echo ran'", f"PROBE={action}:job_script.job_prolog")
    assert site.summarise_and_reset() == "JobState=PENDING Restarts=1 none"


def test_crashed_epilog_hook_affects_neither_job_nor_node(site):
    assert site.run_batch_job("--wrap 'echo ran'", "PROBE=crash:job_script.job_epilog") == "ran\n"
    assert site.summarise_and_reset() == "JobState=COMPLETED Restarts=0 none"


@pytest.mark.parametrize("hook", ["init", "user_init", "task_post_fork"])
def test_plugin_crash_fails_only_its_own_step(site, hook):
    output = site.get_output(f"salloc -Q -w n1 -n2 sh -c 'PROBE=crash:remote.{hook} srun echo ran; srun echo next'")
    assert f"killed by signal 11 in or after {hook}()" in output
    assert "launch failed" in output and "ran\n" not in output and output.endswith("next\nnext\n")


def test_a_step_whose_plugin_hangs_ends_when_it_is_cancelled(site):
    site.take_probe_log()
    site.get_output("PROBE=hang:remote.user_init srun -w n1 -n2 true > /dev/null 2>&1 &")
    site.wait_until(f"grep -q ^remote.user_init {PROBE_LOG}")
    site.get_output("scancel -u alice")
    assert site.summarise_and_reset() == "JobState=CANCELLED Restarts=0 none"


def test_flurm_srun_reports_plugin_failure(site):
    site.expose_paths(Path(os.__file__), Path(sys.executable).resolve(), PAGE)
    output = site.get_output(f"PROBE=fail:remote.user_init {PROGRAMS}/flurm srun -Q -w n1 echo ran")
    assert "user_init() failed with rc=-1" in output and "launch failed: Slurmd could not execve job" in output


def test_tasks_with_plugins_have_terminals_labels_and_pmi(site):
    site.get_output("srun -n2 -l -o labelled printenv PROBE_USER")
    assert sorted(site.read("/mnt/alice/labelled").splitlines()) == ["0: set", "1: set"]
    assert "/dev/pts/" in site.get_output("script -qc 'srun --pty tty' /dev/null")
    assert site.get_output("srun --mpi=pmi2 sh -c 'readlink /proc/self/fd/$PMI_FD'").startswith("socket:")


def test_no_task_process_retains_root_uid(site):
    ids = "cat /proc/[0-9]*/status 2>/dev/null | grep ^Uid: | grep 1001 | sort -u | xargs"
    site.get_output(f"srun -l -o ids sh -c '{ids}'")
    assert site.read("/mnt/alice/ids") == "0: Uid: 1001 1001 1001 1001\n"


def test_reconfigure_loads_plugin_that_calls_libslurm(site, tmp_path):
    (tmp_path / "asks.c").write_text(LIBSLURM_PLUGIN_SOURCE)
    build_plugin(tmp_path / "asks.c", site.host_path(f"{CLUSTER_DIR}/asks.so"))
    site.take_probe_log()
    site.write("/etc/slurm/plugstack.conf", f"{PLUGSTACK_CONF}required asks.so\n")
    site.get_output("scontrol reconfigure", "root")
    site.wait_until(f"[ $(cat {CLUSTER_DIR}/n[12].out.log | grep -c 'node daemon reconfigured') = 2 ]")
    assert site.read(PROBE_LOG).count("slurmd.slurmd_exit") == 2
    assert site.run_batch_job("--comment=hello --wrap 'echo $ASKED'") == "hello\n"


def test_configless_node_fetches_plugstack_conf():
    with SpankCluster("22.05", "flurm", "flurmd", conf=(*CONF, "SlurmctldParameters=enable_configless")) as site:
        configless = f"mount -t tmpfs t /etc/slurm; exec {PROGRAMS}/flurm slurmd -D -N n3 --conf-server 127.0.0.1"
        site.run(f"mount -t tmpfs t /etc/munge; cp {CLUSTER_DIR}/munge.key /etc/munge")
        site.spawn(["unshare", "-m", "sh", "-c", configless], f"{CLUSTER_DIR}/n3.out.log")
        assert site.get_output("srun -Q -w n3 printenv PROBE_USER") == "set\n"


def test_commands_do_not_import_spank_without_plugins(tmp_path):
    (tmp_path / "flurm.toml").write_text("[flurm]\n")
    (tmp_path / "plugstack.conf").write_text("include plugstack.conf.d/*.conf\n")
    code = "import sys, flurm.client.main as m; m.run('srun', ['--help']); assert 'flurm.node.spank' not in sys.modules"
    subprocess.run([PROGRAMS / "python", "-c", code], env={"FLURM_CONF": str(tmp_path / "flurm.toml")}, check=True)
