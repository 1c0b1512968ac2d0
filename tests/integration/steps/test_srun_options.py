"""The options of `flurm srun` that change how a step is launched and supervised."""

import pytest

from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


def allocate(site):
    """Allocate both nodes and return the job ID."""
    return site.check_output("flurm salloc -Q -N2 -n4 --no-shell && squeue -h -o %i").strip()


def test_async_steps_are_queued_and_outlive_srun(site):
    srun = f"flurm srun --jobid={(job := allocate(site))} -n4 --async"
    first = site.check_output(f"{srun} sh -c 'until [ -e go ]; do sleep 0.05; done'")
    second = site.check_output(f"WORD=hello {srun} --parsable --oom-kill-step -l -o out.%t env")
    assert (first, second) == (f"Submitted step {job}.0\n", f"{job}.1\n")
    site.check_output("[ ! -e out.3 ] && touch go")
    site.wait_until("grep -qx '3: WORD=hello' out.3 && grep -q SLURM_OOM_KILL_STEP=1 out.3")


def test_external_launcher_runs_once_per_node_beside_other_steps(site):
    srun = f"flurm srun --jobid={allocate(site)}"
    site.check_output(f"{srun} -n4 --async sleep 600")
    assert site.check_output(f"{srun} --external-launcher -n4 -c9 --mem=1T hostname | sort") == "n1\nn2\n"


def test_ignored_signals_do_not_end_step(site):
    task = "touch up; until [ -e go ]; do sleep 0.05; done; echo done"
    start = f"flurm srun --ignore-signals=SIGTERM,usr1,1 sh -c '{task}' & until [ -e up ]; do sleep 0.05; done"
    assert site.check_output(f"{start}; kill $!; kill -USR1 $!; kill -HUP $!; touch go; wait $!") == "done\n"


def test_compressed_program_of_several_blocks_arrives_intact(site):
    site.check_output("cat /bin/cmp <(head -c 8M /dev/zero) <(head -c 9M /dev/urandom) > program; chmod +x program")
    site.check_output("flurm srun --bcast=copy --compress ./program program copy")


def test_one_thread_launches_on_all_nodes(site):
    assert site.check_output("flurm srun -N2 -T1 --msg-timeout=30 hostname | sort") == "n1\nn2\n"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--parsable", "requires --async"),
        ("--ignore-signals=KILL", "Signal KILL cannot be ignored"),
        ("--compress=zip", "only supported type is lz4"),
        ("--threads=0", "Invalid numeric value"),
        ("--async --mpi=pmi2", "add --mpi=none"),
        ("--async --bcast", "mutually exclusive"),
        ("--async --input=all", "must name a file"),
    ],
)
def test_invalid_options_are_rejected(site, options, message):
    assert message in site.try_run(f"salloc -Q flurm srun {options} true").stderr


def test_async_needs_an_allocation(site):
    assert "existing job allocation" in site.try_run("flurm srun --async true").stderr
