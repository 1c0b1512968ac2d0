"""`flurm run`, `submit`, `queue`, `show`, `logs`, `wait` and `cancel`, where nodes have disks of their own."""

import shlex

import pytest

from tests.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.slurm.sandbox import Outcome
from tests.slurm.test_clients import why_not
from tests.steps.site import LOCAL
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


def batch(site, options):
    return site.does(f"sbatch --parsable {options}").strip()


def test_run_gives_output_that_only_the_node_has_and_the_exit_status(site):
    done = site.tries(f"flurm run -w n2 -D {LOCAL} -e err sh -c 'hostname; seq 400000; echo $0 >&2; exit 3' 'a; b'")
    assert done == Outcome("n2\n" + "".join(f"{n + 1}\n" for n in range(400000)), "a; b\n", 3)
    assert site.does(f"ls {LOCAL}") == ""


def test_run_shows_output_as_it_comes_and_ctrl_c_cancels(site):
    begun = "set -m; flurm run -J long 'echo begun; sleep 60' > out & until [ -s out ]; do sleep 0.05; done"
    assert site.tries(f"{begun}; kill -INT $!; wait $!").exit == 130
    site.until("squeue -h -t cancelled -n long | grep -q .")


def test_a_job_from_submit_to_cancel(site):
    job = site.does('flurm submit --cpus 2 --mem 4GB --hold "python train.py"').removeprefix("Submitted job ").strip()
    assert site.does("flurm queue -h -o '%i %j %C %m'") == f"{job} python 2 4G\n"
    assert "JobState=PENDING" in site.does(f"flurm show {job}")
    assert site.tries(f"flurm logs {job}") == Outcome("", f"flurm: job {job} is pending: JobHeldUser\n", 0)
    assert site.tries(f"flurm cancel {job}; flurm wait {job}") == Outcome(f"{job} CANCELLED 1\n", "", 1)


@thorough_only
def test_the_short_commands_in_a_pipeline(site):
    ids = "$(flurm submit --parsable true) $(flurm submit -c 1 --parsable true)"
    assert site.does(f"flurm wait {ids}").count(" COMPLETED 0\n") == 2
    assert site.does("echo file > in; echo pipe | flurm run --input in cat; echo pipe | flurm run cat") == "file\n"
    assert site.tries("flurm run 'echo unseen; exit 3' >&- 2>&-") == Outcome("", "", 3)


@thorough_only
def test_a_step_is_killed_when_the_reader_of_its_output_leaves(site):
    done = site.tries("set -o pipefail; flurm srun yes | head -1")
    assert (done.stdout, done.exit) == ("y\n", 137)


@thorough_only
def test_srun_in_an_overcommitted_task_may_overcommit_too(site):
    inner = "sh -c '[ $SLURM_PROCID != 0 ] || flurm srun echo a'"
    assert site.does(f"flurm srun -N1 -O -n40 {inner}", timeout_s=40) == "a\n" * 40


@thorough_only
def test_sattach_and_scontrol_find_the_step_of_a_task_or_of_a_part(site):
    step = "sh -c 'echo in $SLURM_ARRAY_TASK_ID$SLURM_JOB_NAME; touch up$SLURM_ARRAY_TASK_ID; sleep 60'"
    array = batch(site, f"-a 0-1 -J a --wrap {shlex.quote(f'srun {step}')}")
    parts = batch(site, f"-J b : -J b --wrap {shlex.quote(f'srun --het-group=1 {step}')}")
    site.until("[ -e /mnt/alice/up0 -a -e /mnt/alice/up1 -a -e /mnt/alice/up ]")
    for name, said in {f"{array}_0.0": "in 0a\n", f"{array}_1.0": "in 1a\n", f"{parts}+1.0": "in b\n"}.items():
        attached = f"flurm sattach {name} > {name} & until [ -s {name} ]; do sleep 0.1; done; kill -9 $!"
        assert site.does(f"{attached}; cat {name}") == said
    for task in (f"{array}_0", f"{array}_1"):
        for name, steps in {task: ["0", "batch"], f"{task}.0": ["0"]}.items():
            shown = site.does(f"flurm scontrol -o show step {name}").splitlines()
            assert sorted(line.split()[0] for line in shown) == [f"StepId={task}.{each}" for each in steps]
    assert "State=RUNNING" in site.does(f"flurm scontrol show step {parts}+1.0")
    assert "Invalid job id" in site.tries(f"flurm sattach {array}_2.0").stderr


@thorough_only
@pytest.mark.parametrize("sbcast", ["sbcast", "flurm sbcast"])
def test_sbcast_reaches_all_parts_of_a_job_or_the_one_that_is_named(site, sbcast):
    job = batch(site, "-w n1 : -w n2 --wrap 'touch up; sleep 60'")
    site.until("[ -e up ]")
    for suffix, nodes in {"": "n1 n2", "+0": "n1", "+1": "n2", ".batch": "n1"}.items():
        site.does(f"{sbcast} -j {job}{suffix} /etc/hosts {LOCAL}/copy")
        found = site.does(f"srun -N2 --mem=50 sh -c 'rm {LOCAL}/copy && hostname; true' | sort")
        assert found.split() == nodes.split(), suffix
    assert "Invalid job id" in site.tries(f"{sbcast} -j {job}+2 /etc/hosts {LOCAL}/copy").stderr


@thorough_only
def test_a_list_of_tasks_that_squeue_has_cut_off_is_not_taken_for_all(site):
    job = batch(site, "-H -a 1,3,8,11,15,19,22,27,33,38,41,47,52 --wrap true")
    done = site.tries(f"timeout 5 flurm wait $(squeue -h -j {job} -o %i)")
    assert done.exit == 1 and f"truncated; use {job} for the whole array" in done.stderr


@thorough_only
def test_options_behind_a_line_for_the_shell_are_not_lost_in_silence(site):
    assert "options go before it" in site.tries("flurm submit -H 'python train.py' --gpus 1").stderr
    assert site.tries("touch 'my tool'; flurm submit -H './my tool' --gpus 1").stderr == ""


def test_an_array_is_waited_for_whole_and_read_by_task(site):
    job = batch(site, "-a 0-2%1 --wrap 'echo task $SLURM_ARRAY_TASK_ID; exit $SLURM_ARRAY_TASK_ID'")
    assert site.does(f"flurm logs -f {job}_2") == "task 2\n"
    assert site.tries(f"flurm wait {job}") == Outcome(
        f"{job}_0 COMPLETED 0\n{job}_1 FAILED 1\n{job}_2 FAILED 2\n", "", 2
    )
    assert "is an array" in site.tries(f"flurm logs {job}").stderr


def test_output_is_its_owners_and_is_read_with_his_rights(site):
    job = batch(site, f"-o {LOCAL}/mine --wrap 'echo secret'")
    assert site.does(f"flurm logs -f {job}", "root") == "secret\n"
    done = site.tries(f"flurm logs {job}", "bob")
    assert (done.stdout, done.exit) == ("", 1) and "the job belongs to another user" in done.stderr
    done = site.tries(f"flurm run -o {LOCAL}/link ln -sf /mnt/cluster/munge.key {LOCAL}/link")
    assert (done.stdout, done.exit) == ("", 1) and "Permission denied" in done.stderr


@thorough_only
def test_our_srun_makes_the_folder_of_its_output(site):
    assert site.does("flurm srun -o new/folder/out echo here && cat new/folder/out") == "here\n"


@thorough_only
@pytest.mark.parametrize(
    ("command", "status", "said"),
    [
        ("run", 2, "Missing argument"),
        ("run --nonsense true", 2, "unrecognized option '--nonsense'"),
        ("run -a 1-2 true", 2, "flurm submit"),
        ("submit --mem lots true", 1, "Error: Invalid --mem specification"),
        ("submit -p nowhere true", 1, "invalid partition specified: nowhere"),
        ("logs 99999", 1, "Invalid job id 99999: the job does not exist"),
        ("wait x", 1, "Invalid job id 'x': expected"),
        ("run 'scancel $SLURM_JOB_ID; sleep 60'", 143, "CANCELLED"),
        ("srun -n x true", 1, 'srun: error: Invalid numeric value "x" for --ntasks.'),
        ("srun --cpu-bind=odd true", 1, 'unrecognized --cpu-bind argument "odd"'),
        ("srun --mpi=odd true", 1, "Invalid MPI type 'odd'"),
        ("srun -o /proc/none/out true", 1, "Could not open stdout file: No such file"),
        ("srun -o /dev/full seq 100000", 1, "No space left on device"),
        ("srun --multi-prog nothing", 1, "No such file"),
        ("srun -i no.%t true", 181, "task 0 launch failed"),
        ("srun --pty true : true", 1, "heterogeneous step"),
        ("salloc -Kodd true", 255, "Invalid --kill-command"),
        ("sattach 7", 1, "JOB.STEP"),
        ("sbcast a b", 1, "Need a job id"),
    ],
)
def test_what_goes_wrong_is_said_and_leaves_no_job(site, command, status, said):
    done = site.tries(f"flurm {command}")
    assert done.exit == status and said in done.stderr and "Traceback" not in done.stderr, done
    site.until('[ -z "$(squeue -h)" ]')


@thorough_only
@pytest.mark.parametrize("release", ["22.05", pytest.param("24.11", marks=pytest.mark.trixie)])
def test_our_commands_on_nodes_with_slurms_slurmd(release):
    if reason := why_not(release):
        pytest.skip(reason)
    script = """
        flurm run echo batch
        flurm salloc -Q -N2 sh -c 'echo sent > a; flurm sbcast -f a b; flurm srun --mpi=pmi2 -l cat b | sort
            flurm srun -n1 sh -c "echo early; touch up; until [ -s seen ]; do sleep 0.1; done; sleep 1" > /dev/null &
            until [ -e up ]; do sleep 0.1; done; flurm sattach $SLURM_JOB_ID.1 > seen; cat seen; wait'
        flurm srun -Q -l --mpi=pmi2 -w n2 printenv PMI_RANK : -w n1 printenv PMI_RANK PMI_SIZE | sort
        flurm salloc -Q -N2 flurm srun -l -N1 printenv SLURM_PROCID : -N1 printenv SLURM_PROCID | sort
    """
    with FlurmCluster(release, slurmd=True) as cluster:
        assert cluster.sandbox.run(
            f"export FLURM_CONF=/mnt/cluster/flurm.toml PATH={PROGRAMS}:$PATH; {script}"
        ) == Outcome("batch\n0: sent\n1: sent\nearly\n0: 0\n1: 1\n1: 2\n0: 0\n1: 1\n", "", 0)


@thorough_only
def test_run_does_not_replay_what_a_file_held_before(site):
    run = "flurm run -o kept.out -e %x.err -J kept --open-mode append 'sleep 0.5; echo out; echo err >&2'"
    assert site.tries(f"seq 999 > kept.out; {run}; {run}") == Outcome("out\n" * 2, "err\n" * 2, 0)
    assert site.does("for _ in 1 2; do flurm run -o kept.out echo same; done") == "same\n" * 2


def test_run_shows_output_that_is_sent_to_the_streams_themselves(site):
    assert site.does("flurm run -o /dev/stdout -e /dev/stderr 'echo out; echo err >&2'") == "out\nerr\n"
