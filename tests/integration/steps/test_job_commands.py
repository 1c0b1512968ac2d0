"""`flurm run`, `submit`, `queue`, `show`, `logs`, `wait` and `cancel` on nodes with local disks."""

import shlex

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CommandResult
from tests.support.steps.two_node_cluster import LOCAL_DIR
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


def submit_batch(site, options):
    return site.check_output(f"sbatch --parsable {options}").strip()


def test_run_returns_node_local_output_and_exit_status(site):
    result = site.try_run(
        f"flurm run -w n2 -D {LOCAL_DIR} -e err sh -c 'hostname; seq 400000; echo $0 >&2; exit 3' 'a; b'"
    )
    assert result == CommandResult("n2\n" + "".join(f"{n + 1}\n" for n in range(400000)), "a; b\n", 3)
    assert site.check_output(f"ls {LOCAL_DIR}") == ""


def test_run_streams_output_and_ctrl_c_cancels(site):
    start = "set -m; flurm run -J long 'echo begun; sleep 60' > out & until [ -s out ]; do sleep 0.05; done"
    assert site.try_run(f"{start}; kill -INT $!; wait $!").exit == 130
    site.wait_until("squeue -h -t cancelled -n long | grep -q .")


def test_a_job_from_submit_to_cancel(site):
    job = (
        site.check_output('flurm submit --cpus 2 --mem 4GB --hold "python train.py"')
        .removeprefix("Submitted job ")
        .strip()
    )
    assert site.check_output("flurm queue -h -o '%i %j %C %m'") == f"{job} python 2 4G\n"
    assert "JobState=PENDING" in site.check_output(f"flurm show {job}")
    assert site.try_run(f"flurm logs {job}") == CommandResult("", f"flurm: job {job} is pending: held by its user\n", 0)
    assert site.try_run(f"flurm cancel {job}; flurm wait {job}") == CommandResult(f"{job} CANCELLED 1\n", "", 1)


@thorough_only
def test_job_commands_work_in_pipelines(site):
    ids = "$(flurm submit --parsable true) $(flurm submit -c 1 --parsable true)"
    assert site.check_output(f"flurm wait {ids}").count(" COMPLETED 0\n") == 2
    assert (
        site.check_output("echo file > in; echo pipe | flurm run --input in cat; echo pipe | flurm run cat") == "file\n"
    )
    assert site.try_run("flurm run 'echo unseen; exit 3' >&- 2>&-") == CommandResult("", "", 3)


@thorough_only
def test_step_is_killed_when_output_pipe_closes(site):
    result = site.try_run("set -o pipefail; flurm srun yes | head -1")
    assert (result.stdout, result.exit) == ("y\n", 137)


@thorough_only
def test_srun_in_an_overcommitted_task_may_overcommit_too(site):
    inner = "sh -c '[ $SLURM_PROCID != 0 ] || flurm srun echo a'"
    assert site.check_output(f"flurm srun -N1 -O -n40 {inner}", timeout_s=40) == "a\n" * 40


@thorough_only
def test_sattach_and_scontrol_find_step_of_array_task_or_component(site):
    step = "sh -c 'echo in $SLURM_ARRAY_TASK_ID$SLURM_JOB_NAME; touch up$SLURM_ARRAY_TASK_ID; sleep 60'"
    array = submit_batch(site, f"-a 0-1 -J a --wrap {shlex.quote(f'srun {step}')}")
    hetjob = submit_batch(site, f"-J b : -J b --wrap {shlex.quote(f'srun --het-group=1 {step}')}")
    site.wait_until("[ -e /mnt/alice/up0 -a -e /mnt/alice/up1 -a -e /mnt/alice/up ]")
    for name, expected in {f"{array}_0.0": "in 0a\n", f"{array}_1.0": "in 1a\n", f"{hetjob}+1.0": "in b\n"}.items():
        attached = f"flurm sattach {name} > {name} & until [ -s {name} ]; do sleep 0.1; done; kill -9 $!"
        assert site.check_output(f"{attached}; cat {name}") == expected
    for task in (f"{array}_0", f"{array}_1"):
        for name, steps in {task: ["0", "batch"], f"{task}.0": ["0"]}.items():
            lines = site.check_output(f"flurm scontrol -o show step {name}").splitlines()
            assert sorted(line.split()[0] for line in lines) == [f"StepId={task}.{step_name}" for step_name in steps]
    assert "State=RUNNING" in site.check_output(f"flurm scontrol show step {hetjob}+1.0")
    assert "Invalid job id" in site.try_run(f"flurm sattach {array}_2.0").stderr


@thorough_only
@pytest.mark.parametrize("sbcast", ["sbcast", "flurm sbcast"])
def test_sbcast_reaches_all_components_or_the_named_one(site, sbcast):
    job = submit_batch(site, "-w n1 : -w n2 --wrap 'touch up; sleep 60'")
    site.wait_until("[ -e up ]")
    for suffix, nodes in {"": "n1 n2", "+0": "n1", "+1": "n2", ".batch": "n1"}.items():
        site.check_output(f"{sbcast} -j {job}{suffix} /etc/hosts {LOCAL_DIR}/copy")
        output = site.check_output(f"srun -N2 --mem=50 sh -c 'rm {LOCAL_DIR}/copy && hostname; true' | sort")
        assert output.split() == nodes.split(), suffix
    assert "Invalid job id" in site.try_run(f"{sbcast} -j {job}+2 /etc/hosts {LOCAL_DIR}/copy").stderr


@thorough_only
def test_wait_rejects_truncated_array_task_list(site):
    job = submit_batch(site, "-H -a 1,3,8,11,15,19,22,27,33,38,41,47,52 --wrap true")
    result = site.try_run(f"timeout 5 flurm wait $(squeue -h -j {job} -o %i)")
    assert result.exit == 1 and f"truncated; use {job} for the whole array" in result.stderr


@thorough_only
def test_options_after_shell_command_are_reported(site):
    assert "options go before it" in site.try_run("flurm submit -H 'python train.py' --gpus 1").stderr
    assert site.try_run("touch 'my tool'; flurm submit -H './my tool' --gpus 1").stderr == ""


def test_wait_and_logs_cover_whole_array(site):
    job = submit_batch(site, "-a 0-2%1 --wrap 'echo task $SLURM_ARRAY_TASK_ID; exit $SLURM_ARRAY_TASK_ID'")
    assert site.check_output(f"flurm logs -f {job}_2") == "task 2\n"
    assert site.try_run(f"flurm wait {job}") == CommandResult(
        f"{job}_0 COMPLETED 0\n{job}_1 FAILED 1\n{job}_2 FAILED 2\n", "", 2
    )
    marks = "".join(f"flurm: job {job}_{task}:\n" for task in range(3))
    assert site.try_run(f"flurm logs {job}") == CommandResult("task 0\ntask 1\ntask 2\n", marks, 0)


def test_logs_are_private_and_read_with_owner_permissions(site):
    job = submit_batch(site, f"-o {LOCAL_DIR}/mine --wrap 'echo secret'")
    assert site.check_output(f"flurm logs -f {job}", "root") == "secret\n"
    result = site.try_run(f"flurm logs {job}", "bob")
    assert (result.stdout, result.exit) == ("", 1) and "the job belongs to another user" in result.stderr
    result = site.try_run(f"flurm run -o {LOCAL_DIR}/link ln -sf /mnt/cluster/munge.key {LOCAL_DIR}/link")
    assert (result.stdout, result.exit) == ("", 1) and "Permission denied" in result.stderr


@thorough_only
def test_flurm_srun_creates_output_directory(site):
    assert site.check_output("flurm srun -o new/folder/out echo here && cat new/folder/out") == "here\n"


@thorough_only
@pytest.mark.parametrize(
    ("command", "status", "expected"),
    [
        ("run", 2, "Missing argument"),
        ("run --nonsense true", 2, "unrecognized option '--nonsense'"),
        ("run -a 1-2 true", 2, "flurm submit"),
        ("submit --mem lots true", 1, "Error: Invalid --mem specification"),
        ("submit -p nowhere true", 1, "invalid partition specified: nowhere"),
        ("logs 99999", 1, "Invalid job id 99999: the job does not exist"),
        ("wait 1-2", 1, "Invalid job id '1-2': expected"),
        ("wait x", 1, "you have no job named 'x'"),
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
def test_errors_are_reported_and_leave_no_job(site, command, status, expected):
    result = site.try_run(f"flurm {command}")
    assert result.exit == status and expected in result.stderr and "Traceback" not in result.stderr, result
    site.wait_until('[ -z "$(squeue -h)" ]')


@thorough_only
@pytest.mark.parametrize("release", ["22.05", pytest.param("24.11", marks=pytest.mark.trixie)])
def test_flurm_commands_work_with_real_slurmd(release):
    if reason := skip_reason(release):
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
        ) == CommandResult("batch\n0: sent\n1: sent\nearly\n0: 0\n1: 1\n1: 2\n0: 0\n1: 1\n", "", 0)


@thorough_only
def test_run_does_not_replay_old_file_content(site):
    run = "flurm run -o kept.out -e %x.err -J kept --open-mode append 'sleep 0.5; echo out; echo err >&2'"
    assert site.try_run(f"seq 999 > kept.out; {run}; {run}") == CommandResult("out\n" * 2, "err\n" * 2, 0)
    assert site.check_output("for _ in 1 2; do flurm run -o kept.out echo same; done") == "same\n" * 2


def test_run_shows_output_sent_to_dev_stdout_and_stderr(site):
    assert site.check_output("flurm run -o /dev/stdout -e /dev/stderr 'echo out; echo err >&2'") == "out\nerr\n"
