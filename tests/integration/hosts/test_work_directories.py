"""A job without a snapshot runs only on the machines that see the very directory from which it was submitted."""

import json

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.rest.server import SLURM
from tests.support.upgrade.releases import RELEASE_0_5_0, unpack_release
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]
REFUSAL = "the job can run only where its working directory is"
SBATCHES = pytest.mark.parametrize("sbatch", ["flurm sbatch", "/usr/bin/sbatch"], ids=["flurm", "slurm"])
SHOW = "'echo $(cat version) $(hostname)'"
HANGING_MOUNT = """
import ctypes, os, signal, sys
options = f"fd={os.open('/dev/fuse', os.O_RDWR)},rootmode=40000,user_id=0,group_id=0,allow_other"
assert ctypes.CDLL(None).mount(b"server", sys.argv[1].encode(), b"fuse", 0, options.encode()) == 0
open("/run/hanging.pid", "w").write(str(os.getpid()))
signal.pause()
"""


@pytest.fixture(scope="module")
def lab():
    with Network() as network:
        yield SeparateHomes(network, controllers=2)


@pytest.fixture(autouse=True)
def _no_leftover_jobs(lab):
    yield
    lab.controllers[0].check("flurm scancel --user alice")
    wait_until(lambda: not lab.controllers[0].check("flurm squeue --noheader"), TIMEOUT_S)


@pytest.fixture
def name(request):
    return f"p{request.session.items.index(request.node)}"


@pytest.fixture
def clones(lab, name):
    """The project on node2. node1, which the scheduler prefers, has an older clone at the same path."""
    stale, current = (Project(node, name) for node in lab.nodes)
    stale.write("version", "old")
    current.write("version", "new")
    return current


@pytest.fixture
def shared(lab, name):
    """The path of a directory that all hosts share."""
    lab.nodes[0].check(f"install -d -o alice /mnt/{name}; echo shared > /mnt/{name}/version")
    return f"/mnt/{name}"


def hide(host, path):
    """Give a host a clone of its own in place of a shared directory."""
    host.check(f"mount -t tmpfs -o uid=$(id -u alice) tmpfs {path}; echo old > {path}/version")


def run_in(host, path, command):
    return host.run(f"cd {path}; {command}", "alice")


def check_in(host, path, command):
    return host.check(f"cd {path}; {command}", "alice").strip()


def occupy(host, node):
    job = host.check(f"flurm submit --parsable --exclusive -w {node} sleep 600", "alice").strip()
    wait_until(lambda: host.check(f"flurm squeue -h -j {job} -o %T") == "RUNNING\n", TIMEOUT_S)
    return job


@SBATCHES
def test_array_stays_on_the_submitting_node(clones, sbatch):
    clones.check(f"{sbatch} --wait --array 1-4 -o out%a --wrap {SHOW}")
    assert clones.check("cat out?") == "new node2\n" * 4


@pytest.mark.parametrize("command", ["flurm srun", "/usr/bin/srun", "flurm salloc -Q flurm srun", "flurm run"])
def test_interactive_job_stays_on_the_submitting_node(clones, command):
    assert clones.check(f"{command} sh -c {SHOW}") == "new node2\n"


@pytest.mark.parametrize("options", ["-w node1", "-x node2", "-N 2"])
@pytest.mark.parametrize("command", ["flurm sbatch --wrap=true", "/usr/bin/sbatch --wrap=true", "flurm srun"])
def test_job_that_needs_a_node_without_the_directory_is_refused(clones, command, options):
    result = clones.run(f"{command} {options} {'true' * ('srun' in command)}")
    assert result.exit == 1 and f"{REFUSAL} ({clones.path}), and it does not fit on node2" in result.stderr, result
    assert "--sync" in result.stderr and "--chdir" in result.stderr


def test_each_component_of_a_heterogeneous_job_needs_the_directory(clones):
    assert REFUSAL in clones.run("flurm sbatch -w node2 : -w node1 --wrap true").stderr


@pytest.mark.parametrize("options", ["-w node1", "-x node2", "-N 2"])
def test_run_takes_a_snapshot_instead_and_says_so(clones, options):
    result = clones.run(f"flurm run {options} {SHOW}")
    assert result.stdout == "new node1\n" and "taking a snapshot, because the job needs nodes" in result.stderr, result


def test_python_api_takes_a_snapshot_too(clones):
    clones.write("go.py", f"import flurm; job = flurm.submit({SHOW}, nodelist='node1'); job.wait(); print(job.id)")
    assert clones.check("flurm logs $(python go.py)") == "new node1\n"


def test_job_from_a_machine_that_is_no_node_gets_a_snapshot(lab, name):
    assert Project(lab.controllers[0], name).check("flurm run python train.py") == "version 1\n"


@pytest.mark.parametrize("inner", ["", "-w node1"])
def test_job_from_inside_a_job_directory_always_gets_a_snapshot_of_all_of_it(clones, inner):
    clones.write("sub/job.sh", f"flurm run {inner} 'cat ../version; basename $PWD; echo $SLURM_JOB_ID > id'; ls")
    assert clones.check("flurm run --sync -w node2 'cd sub; sh job.sh 2> /dev/null'") == "new\nsub\njob.sh\n"


@pytest.mark.parametrize(
    "command",
    [
        "flurm run -w node1 --no-sync cat version",
        "flurm run -w node1 --chdir $PWD cat version",
        "flurm srun -w node1 --chdir . cat version",
        "/usr/bin/srun -w node1 --chdir $PWD cat version",
        "flurm logs $(/usr/bin/sbatch --parsable --wait -w node1 -D . --wrap 'cat version')",
    ],
)
def test_user_may_choose_another_machines_directory(clones, command):
    assert clones.check(command) == "old\n"


def test_why_names_the_free_machine_and_a_new_work_dir_lets_the_job_use_it(clones):
    occupy(clones.host, "node2")
    job = clones.submit(SHOW)
    text = f"its working directory {clones.path} is only on node2, so it cannot use node1, which `flurm submit --sync`"
    wait_until(lambda: text in clones.check(f"flurm why {job}"), TIMEOUT_S)
    assert clones.check(f"flurm scontrol update job={job} WorkDir=$PWD; flurm wait {job} >&2; flurm logs {job}") == (
        "old node1\n"
    )


@pytest.mark.parametrize("command", ["retry", "rerun"])
def test_job_that_is_submitted_again_from_another_machine_keeps_its_directory(lab, clones, command):
    job = clones.submit("'echo $(cat version) $(hostname); exit 3'")
    clones.run(f"flurm wait {job}")
    again = check_in(lab.nodes[0], clones.path, f"flurm {command} --parsable {job}")
    assert clones.check(f"flurm wait {again} >&2 || flurm logs {again}") == "new node2\n"


def test_requeued_job_keeps_its_directory(clones):
    job = clones.submit("'echo $(cat version) $(hostname) >> runs'")
    clones.check(f"flurm wait {job}; flurm scontrol requeue {job}; flurm scontrol update job={job} StartTime=now")
    assert clones.check(f"flurm wait {job} >&2; cat runs") == "new node2\n" * 2


@SBATCHES
@pytest.mark.parametrize("host", [0, 1, 3], ids=["ctl1", "ctl2", "node2"])
def test_shared_directory_serves_all_nodes_but_one_with_a_clone(lab, shared, sbatch, host):
    host = [*lab.controllers, *lab.nodes][host]
    check_in(host, shared, f"{sbatch} --wait -N 2 -o out --wrap 'flurm srun cat version'")
    assert check_in(host, shared, "cat out") == "shared\nshared"
    hide(lab.nodes[0], shared)
    wait_until(lambda: REFUSAL in run_in(host, shared, f"{sbatch} --hold -N 2 --wrap true").stderr, TIMEOUT_S)


@SBATCHES
def test_nodes_that_share_a_directory_do_not_have_the_controllers_clone(lab, shared, sbatch):
    hide(lab.controllers[1], shared)
    assert "and no node has it" in run_in(lab.controllers[1], shared, f"{sbatch} --wrap true").stderr


def test_waiting_job_uses_a_node_that_mounts_the_directory_later(lab, shared):
    first, second = lab.nodes
    hide(first, shared)
    occupy(second, "node2")
    job = check_in(second, shared, f"flurm submit --parsable {SHOW}")
    lab.wait_for_output(second, f"flurm why {job}", "cannot use node1")
    first.check(f"umount {shared}")
    assert check_in(second, shared, f"flurm wait {job} >&2; flurm logs {job}") == "shared node1"


def test_node_looks_as_the_user(lab, name):
    """Root sees the same directory on both nodes, but on node1 alice cannot get there."""
    first, second = lab.nodes
    second.check(f"install -d -o alice /mnt/{name} /mnt/{name}/p")
    first.check(f"mkdir /run/{name}; mount --bind /mnt/{name}/p /run/{name}; mount -t tmpfs -o mode=700 t /mnt/{name}")
    first.check(f"mkdir /mnt/{name}/p; mount --bind /run/{name} /mnt/{name}/p")
    assert REFUSAL in run_in(second, f"/mnt/{name}/p", "flurm sbatch -w node1 --wrap true").stderr
    first.check(f"chmod 755 /mnt/{name}")
    check_in(second, f"/mnt/{name}/p", "flurm sbatch --wait -w node1 --wrap true")


def test_hanging_mount_holds_up_only_the_job_that_needs_it(lab, shared):
    first, second = lab.nodes
    first.path("/run/hang.py").write_text(HANGING_MOUNT)
    server = first.spawn(f"exec python /run/hang.py {shared}", "/run/hang.log")
    wait_until(lambda: first.run("test -s /run/hanging.pid").exit == 0, TIMEOUT_S)
    try:
        waiting = run_in(second, shared, f"flurm sbatch --parsable -w node1 --wrap {SHOW}")
        assert "the job waits until node1 can be asked" in waiting.stderr, waiting
        assert check_in(lab.controllers[0], shared, f"flurm run {SHOW}") == "shared node2"
        assert first.check("flurm run -w node1 hostname", "bob") == "node1\n"
    finally:
        first.check(f"kill $(cat /run/hanging.pid); umount --lazy --no-canonicalize {shared}")
        server.wait(TIMEOUT_S)
    job = waiting.stdout.strip()
    assert check_in(second, shared, f"flurm wait {job} >&2; flurm logs {job}") == "shared node1"


@SBATCHES
def test_job_from_the_home_directory_runs_anywhere_unless_it_names_a_file_there(lab, sbatch, name):
    host = lab.nodes[1]
    host.check(f"printf '#!/bin/sh\\ntrue\\n' > {name}.sh; touch {name}.out {name}.csv", "alice")
    host.check(f"{sbatch} --wait -w node1 -o {name}.out {name}.sh --fast epochs=3", "alice")
    for command in (f"{name}.sh --data={name}.csv", f"--wrap 'sh ~/{name}.sh'", f"-i {name}.csv {name}.sh"):
        assert "names a file in your home directory" in host.run(f"{sbatch} -w node1 {command}", "alice").stderr


def test_home_directory_is_never_sent_unasked(lab, name):
    host = lab.nodes[1]
    host.check(f"echo hostname > {name}.sh", "alice")
    assert host.check(f"flurm run sh {name}.sh; flurm run -w node1 hostname", "alice") == "node2\nnode1\n"
    for command in (f"flurm run -w node1 sh {name}.sh", f"flurm sweep -w node1 --grid a=1 sh {name}.sh {{a}}"):
        result = host.run(command, "alice")
        assert result.exit == 1 and REFUSAL in result.stderr and "synced" not in result.stderr, result


def test_workers_run_anywhere(lab, name):
    project = Project(lab.nodes[1], name)
    project.write(
        "go.py", "import flurm, socket; print(flurm.map(lambda _: socket.gethostname(), [1], exclude='node2'))"
    )
    assert project.check("timeout 120 python go.py") == "['node1']\n"


@pytest.mark.parametrize("controller", [0, 1])
def test_rest_names_a_directory_of_the_cluster(lab, clones, controller):
    job = {"current_working_directory": clones.path, "environment": ["A=b"], "script": "#!/bin/sh\ncat version"}
    body = json.dumps({"job": job | {"required_nodes": ["node1"]}})
    curl = "curl -sS --fail-with-body --unix-socket /var/lib/flurm/rest.sock -H 'Content-Type: application/json'"
    reply = lab.controllers[controller].check(f"{curl} -d '{body}' http://localhost{SLURM}/job/submit", "alice")
    assert clones.check("flurm wait {0} >&2; flurm logs {0}".format(json.loads(reply)["job_id"])) == "old\n"


def test_laptop_without_a_snapshot_uses_any_node(lab, clones):
    lab.controllers[0].check("flurm remote enable")
    log_in(laptop := add_laptop(lab.network), lab.controllers[0], "alice")
    assert laptop.check(f"flurm run -w node1 --chdir {clones.path} cat version", USER) == "old\n"
    assert laptop.check("flurm run -w node2 --no-sync hostname", USER) == "node2\n"


def test_node_that_is_off_is_checked_when_it_is_back(lab, shared, name):
    first, second = lab.nodes
    first.power_off()
    try:
        waiting = run_in(second, shared, f"flurm sbatch --parsable -w node1 --wrap {SHOW}")
        assert "the job waits until node1 can be asked" in waiting.stderr, waiting
        assert Project(lab.controllers[0], name).check("flurm run -x node1 python train.py") == "version 1\n"
    finally:
        first.boot()
        lab.mount_disks(first)
        first.check("flurmd")
    job = waiting.stdout.strip()
    assert check_in(second, shared, f"flurm wait {job} >&2; flurm logs {job}") == "shared node1"


def test_tasks_have_their_own_directories_where_root_has_started_a_single_machine(lab):
    (host := lab.add_host("single")).check("flurm start")
    project = Project(host, "sweep")
    project.write("train.sh", """echo "{\\"loss\\": 7$1}" > metrics.json""")
    job = project.check("flurm sweep --parsable --grid lr=1,2 sh train.sh {lr}").strip()
    assert {"71", "72"} <= {*project.check(f"flurm wait {job} >&2; flurm results {job}").split()}


def test_node_and_commands_of_the_previous_release_keep_working(tmp_path):
    previous = f"PYTHONPATH={unpack_release(tmp_path, RELEASE_0_5_0)}"
    with Network(tmp_path, has_slurm=False) as network:
        controller, old, new = (network.add(name) for name in ("ctl", "old", "new"))
        join = controller.init().node
        old.check(f"{previous} {join}")
        new.check(join)
        project = Project(new, "shared")
        assert project.check("flurm srun -w old hostname") == "old\n"
        assert check_in(controller, project.path, f"{previous} flurm run -w new python train.py") == "version 1"
        assert check_in(old, project.path, f"{previous} flurm run python train.py") == "version 1"
