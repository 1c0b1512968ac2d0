"""Default resources of jobs on a new cluster with unequal GPU nodes, through FLURM's commands and through Slurm's."""

import resource

import pytest

from tests.support.hosts.lab import Lab
from tests.support.hosts.network import Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
SHOW_GPUS = "sh -c 'echo \"$SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES\"'"


@pytest.fixture(scope="module", params=["flurm", "slurm"])
def lab(request):
    with Network(has_slurm=request.param == "slurm") as network:
        lab = Lab(network)
        lab.add_node("big", cpus=32, threads=2, memory_mib=64_000, gpus=4)
        lab.add_node("small", cpus=8, memory_mib=6000, gpus=2)
        yield lab


def test_gpu_job_gets_a_share_of_each_node_but_no_more_tasks(lab):
    script = r"""
        scontrol -d show job $SLURM_JOB_ID | grep -oP ' Mem=\K\d+'
        echo $SLURM_JOB_CPUS_PER_NODE $SLURM_TASKS_PER_NODE ${SLURM_NTASKS-unset}
        srun printenv SLURM_JOB_CPUS_PER_NODE
        srun --cpus-per-task 3 echo task
    """
    output = lab.run_batch(script, "--nodes 2 --gpus-per-node 1")
    assert output.split() == ["15000", "2625", "6,3", "2,1", "unset", "6,3", "6,3", "task", "task"]


def test_interactive_jobs_get_a_share_but_no_more_tasks(lab):
    assert lab.controller.check("srun -w big --gpus 2 printenv SLURM_CPUS_ON_NODE", "alice") == "14\n"
    variables = "printenv SLURM_JOB_CPUS_PER_NODE SLURM_TASKS_PER_NODE"
    assert lab.controller.check(f"salloc -w big --gpus 2 {variables}", "alice").split() == ["14", "2"]


def test_flurm_run_gets_a_share(lab):
    assert lab.controller.check("flurm run --gpus 4 printenv SLURM_CPUS_ON_NODE", "alice") == "30\n"


def test_gpus_come_from_one_node_unless_none_has_enough(lab):
    assert lab.controller.check("srun --gpus 3 printenv SLURM_JOB_NUM_NODES", "alice") == "1\n"
    output = lab.controller.check("scontrol show job $(sbatch --parsable -H --gpus 2 --wrap true)", "alice")
    assert "NumNodes=1-1" in output
    output = lab.controller.check("sbatch -H --gpus 5 --wrap true 2>&1; scancel --me", "alice")
    assert "no node is large enough" in output


def test_unknown_gpu_type_is_answered_with_the_known_ones(lab):
    assert "are nvidia_test." in lab.controller.run("flurm submit --gpus a100:1 true", "alice").stderr


def test_step_overlaps_one_that_has_the_whole_job(lab):
    script = """
        srun sh -c 'touch began.$SLURM_JOB_ID; until [ -e ended.$SLURM_JOB_ID ]; do sleep 0.1; done' &
        until [ -e began.$SLURM_JOB_ID ]; do sleep 0.1; done
        srun --overlap --nodes 1 --ntasks 1 echo overlapped
        touch ended.$SLURM_JOB_ID; wait
    """
    assert lab.run_batch(script, "--nodes 2 --gpus-per-node 1") == "overlapped\n"


def test_steps_of_an_exclusive_job_see_its_gpus_without_waiting_for_each_other(lab):
    script = f"""
        srun {SHOW_GPUS} | sort
        srun --gres none -N1 -w big {SHOW_GPUS}
        srun --gpus 1 -N1 -w big {SHOW_GPUS}
        for n in 1 2; do
            srun --exact -N1 -n1 -w small sh -c "touch s$n; until [ -e s1 -a -e s2 ]; do sleep 0.1; done" &
        done; wait
    """
    assert lab.run_batch(script, "--nodes 2 --exclusive").split() == ["big:0,1,2,3", "small:0,1", "big:", "big:0"]


def test_accel_bind_is_accepted(lab):
    assert lab.run_batch(f"srun --accel-bind=g {SHOW_GPUS}", "-w small --gpus 2") == "small:0,1\n"


def test_job_without_a_time_limit_gets_the_maximum_of_its_partition(lab):
    assert lab.run_batch("squeue -h -j $SLURM_JOB_ID -o %l") == "30-00:00:00\n"


def test_job_does_not_inherit_the_locked_memory_limit_of_the_login(lab):
    limit = lab.controller.check("ulimit -l 64; srun bash -c 'ulimit -l'", "alice").strip()
    assert limit == "unlimited" or int(limit) << 10 == resource.getrlimit(resource.RLIMIT_MEMLOCK)[1] > 64 << 10


def test_new_single_machine_keeps_its_settings_through_a_backup():
    with Network(has_slurm=False) as network:
        host = network.add("solo")
        assert "time limit" not in host.check("flurm start", "alice")
        host.check("flurm backup create saved; flurm stop; rm -r .local/state/flurm", "alice")
        host.check("flurm backup restore saved; flurm start", "alice")
        assert "proportional_defaults = true" in host.check("flurm config show", "alice")
        assert host.check("flurm run --exclusive echo ran", "alice") == "ran\n"


def test_file_that_is_created_later_keeps_the_stored_settings_and_quotas():
    with Network(has_slurm=False) as network:
        host = network.add("solo")
        host.check("flurm start; flurm config set PrivateData=jobs; flurm quota set --per-user cpus=1; flurm stop")
        host.check("mkdir -p /etc/flurm; printf '[flurm]\\nkill_wait = 7\\n' > /etc/flurm/flurm.toml; flurm start")
        host.check("flurm config set max_job_count=77")
        shown = " ".join(host.check("flurm scontrol show config", "alice").split())
        assert all(line in shown for line in ("PrivateData = jobs", "KillWait = 7", "MaxJobCount = 77"))
        assert "per-user" in host.check("flurm quota show")
        assert host.check("flurm run sh -c 'squeue -h -o %l'", "alice") == "30-00:00:00\n"
