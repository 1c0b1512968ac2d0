"""Jobs in container images on a joined cluster, with real rootless Podman, real Apptainer and a real registry."""

import json
import re
import shutil
import tempfile
from pathlib import Path

import pytest

from flurm.client.tunnels.openssh import DOMAIN
from tests.support.conda import ensure_conda_env, needs_micromamba
from tests.support.hosts import sessions
from tests.support.hosts.image_files import FOREIGN_FILE
from tests.support.hosts.image_lab import IMAGE, PRIVATE_REGISTRY, REGISTRY, ImageLab, needs_podman
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_podman]
IN_IMAGE = f"--container-image {IMAGE}"
SRUN, RUN = f"flurm srun -Q -w node1 {IN_IMAGE}", f"flurm run -w node1 {IN_IMAGE}"
CACHE_MIB = 400
PMI2_CLIENT = """
import os, socket
pmi, rank = socket.socket(fileno=int(os.environ["PMI_FD"])).makefile("rwb", 0), int(os.environ["PMI_RANK"])
def call(text):
    pmi.write(b"%-6d%s" % (len(text), text.encode()))
    return pmi.read(int(pmi.read(6))).decode()
pmi.write(b"cmd=init pmi_version=2 pmi_subversion=0\\n")
pmi.readline()
call(f"cmd=fullinit;pmijobid={os.environ['PMI_JOBID']};pmirank={rank};")
call(f"cmd=kvs-put;key=k{rank};value={socket.gethostname()};")
call("cmd=kvs-fence;")
print(rank, call(f"cmd=kvs-get;jobid=;srcid=-1;key=k{1 - rank};").split("value=")[1].split(";")[0])
call("cmd=finalize;")
"""
COUNT_SIGNALS = """
import signal, sys, time
seen = []
signal.signal(signal.SIGUSR1, lambda *_: seen.append(print("USR1", flush=True)))
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("TERM after", len(seen), open("/etc/image").read())))
print("ready", flush=True)
time.sleep(600)
"""


@pytest.fixture(scope="module", params=["podman", pytest.param("apptainer", marks=needs_micromamba)])
def runtime(request):
    return request.param


@pytest.fixture(scope="module")
def lab(runtime):
    settings, visible = {"container_cache_size": str(CACHE_MIB)}, [openssh := sessions.find_openssh()]
    if runtime == "apptainer":
        visible.append(ensure_conda_env("apptainer"))
        settings["container_runtime"] = str(visible[-1] / "bin/apptainer")
    with tempfile.TemporaryDirectory() as directory, ImageLab.create(Path(directory), *visible, **settings) as lab:
        for node in lab.nodes:
            node.check(sessions.show_openssh(openssh))
            node.check("mkdir work", "alice")
            node.path("/mnt/alice/work/pmi2.py").write_text(PMI2_CLIENT)
            node.path("/mnt/alice/work/signals.py").write_text(COUNT_SIGNALS)
        for user in ("alice", "bob"):
            lab.check(f"flurm srun -N 2 {IN_IMAGE} true", user)
        yield lab


@pytest.fixture(autouse=True)
def nothing_is_left(lab):
    """Check after each test that no process, mount or file of a container outlives its job."""
    yield
    lab.check("flurm scancel --partition debug", "root")
    lab.wait_for("flurm squeue -h | wc -l | sed s/^/jobs:/", "jobs:0")
    wait_until(lambda: not lab.processes("alice") + lab.processes("bob"), TIMEOUT_S / 8)
    assert lab.check("find /var/lib /var/spool -path '*/images/*/steps/*' -prune", "root") == ""
    assert "/images/" not in lab.check("cat /proc/mounts", "root")


def state_of(lab, job_id, expected):
    lab.wait_for(f"flurm squeue -ht all -j {job_id} -o %T", expected)


@pytest.mark.parametrize("user", ["alice", "bob"], ids=["with subuid range", "without"])
def test_job_runs_in_image_as_its_user(lab, user):
    output = lab.check(
        f"{RUN} 'cat /etc/image; id -un; grep -E \"CapEff|NoNewPrivs\" /proc/self/status; touch made'", user
    )
    assert output.split() == ["base", user, "CapEff:", "0" * 16, "NoNewPrivs:", "1"]
    assert lab.check("stat -c %U made", user) == f"{user}\n"


def test_root_runs_a_job_in_an_image(lab, runtime):
    assert lab.check(f"{SRUN} cat /etc/image", "root") == "base\n"


def test_image_overrides_job_variables_unless_they_are_kept(lab):
    show = "sh -c 'echo $FROM_IMAGE $OWN $SHARED ${PATH%%:*} ${LD_LIBRARY_PATH%/host}'"
    export = "export OWN=job SHARED=job LD_LIBRARY_PATH=/host/lib;"
    assert lab.check(f"{export} {SRUN} {show}").split()[:4] == ["yes", "job", "image", "/opt/tools"]
    assert "/host" not in lab.check(f"{export} {SRUN} env")
    assert lab.check(f"{export} {SRUN} --container-env SHARED printenv SHARED") == "job\n"
    assert lab.check(f"{RUN} --env SHARED=given printenv SHARED") == "given\n"


def test_mounts_and_working_directory(lab):
    mounts = "--container-mounts ~/work:/code:ro --container-mounts ./work:/rw --container-workdir /code"
    result = lab.run(f"{SRUN} {mounts} sh -c 'pwd; ls pmi2.py; touch /rw/new; touch new'")
    assert result.stdout == "/code\npmi2.py\n" and "Read-only" in result.stderr
    lab.check("rm work/new")
    result = lab.run(f"{SRUN} --container-mounts /nowhere:/data true")
    assert result.exit == 125 and "/nowhere does not exist" in result.stderr


@pytest.mark.parametrize("user", ["alice", "bob"])
def test_directory_of_a_group_is_mounted_only_for_its_members(lab, user):
    project, other = f"/var/lib/of-{user}/project", {"alice": "bob", "bob": "alice"}[user]
    lab.check(f"install -d -m 2770 -g of-{user} /var/lib/of-{user} {project}; echo shared > {project}/file", "root")
    as_member = f"setpriv --reuid {user} --regid {user} --init-groups env -C {project} HOME=/mnt/{user}"
    assert lab.check(f"{as_member} {SRUN} sh -c 'touch new; cat file'", "root") == "shared\n"
    mounted = f"{SRUN} --container-mounts {project}:/data cat /data/file"
    assert lab.check(f"{as_member} {mounted}", "root") == "shared\n"
    assert "you cannot reach it" in lab.run(mounted, other).stderr


def test_digest_overrides_the_tag(lab):
    image = f"{lab.push('pinned')}@{lab.last_digest()}"
    lab.push("moved", tag="pinned")
    assert lab.check(f"flurm srun -w node1 --container-image {image} cat /etc/image") == "pinned\n"


def test_home_is_mounted_on_request(lab):
    lab.check("touch private")
    find = "sh -c 'ls ~/private || echo absent'"
    assert lab.check(f"cd work; {SRUN} {find}") == "absent\n"
    assert lab.check(f"cd work; {SRUN} --container-mount-home {find}") == "/mnt/alice/private\n"
    assert lab.check(f"{SRUN} --no-container-mount-home {find}") == "absent\n"


def test_container_has_the_code_snapshot(lab):
    lab.check("mkdir -p project/sub; echo synced > project/file")
    command = f"cd project/sub; flurm run --sync .. -w node2 {IN_IMAGE} cat ../file /etc/image"
    assert lab.check(command) == "synced\nbase\n"


def test_container_shares_network_and_shared_memory(lab):
    command = "sh -c 'cat /proc/net/dev | wc -l; stat -f -c %b /dev/shm; cat /proc/sys/kernel/hostname'"
    assert lab.check(f"{SRUN} {command}") == lab.check(command)


def test_two_node_step_exchanges_keys_over_pmi2(lab):
    output = lab.check(f"flurm srun -Q -N 2 --chdir ~/work --mpi pmi2 {IN_IMAGE} python3 pmi2.py")
    assert sorted(output.splitlines()) == ["0 node2", "1 node1"]


def test_script_in_container_starts_steps_in_its_image(lab):
    script = f"""#!/bin/bash
#SBATCH -N 2
#FLURM {IN_IMAGE}
scontrol show hostnames
export SHARED=script
srun sh -c 'echo $(cat /etc/image) $SHARED'
echo piped | srun -N 1 cat
srun -N 1 --container-image none ls /etc/image 2> /dev/null
echo status $?
"""
    lab.nodes[0].path("/mnt/alice/job.sh").write_text(script)
    expected = ["node1", "node2", "base script", "base script", "piped", "status 2"]
    assert lab.check("flurm run job.sh").splitlines() == expected


def test_script_signals_the_srun_that_it_has_started(lab):
    wait = "until grep -q $1 log; do sleep 0.1; done"
    script = f"w() {{ {wait}; }}; srun python3 signals.py > log & w ready; kill -USR1 $!; w USR1; cat log"
    assert lab.check(f"cd work; : > log; {RUN} '{script}'").splitlines()[:2] == ["ready", "USR1"]


@sessions.needs_ssh
def test_dev_shell_runs_in_an_image_without_sshd(lab):
    result = lab.run(f"cd work; flurm dev -w node1 --container-image {lab.push('dev')}")
    assert "pulling image" in result.stderr
    ssh = f"flurm ssh {re.match('Job ([0-9]+)', result.stdout)[1]}"
    assert (
        lab.check(f"{ssh} 'command -v sshd; cat /etc/image; ls -d ~/work; echo kept > /note'")
        == "dev\n/mnt/alice/work\n"
    )
    assert lab.check(f"{ssh} cat /note") == "kept\n"
    lab.check("flurm ssh-config > ssh.conf")
    host = f"{ssh.rsplit(maxsplit=1)[-1]}.{DOMAIN}"
    assert lab.check(f"echo 'cat /etc/image; exit' | ssh -F ssh.conf -tt {host}").count("dev\r\n") == 1
    assert lab.check(f"rsync -e 'ssh -F ssh.conf' ssh.conf {host}:copy; ls work/copy") == "work/copy\n"


@sessions.needs_ssh
def test_dev_reports_a_missing_image(lab):
    result = lab.run(f"flurm dev --container-image {REGISTRY}/lab/nope:1")
    assert result.exit == 1 and "manifest unknown" in result.stderr


@sessions.needs_ssh
def test_ssh_enters_the_container_of_a_running_script(lab):
    job_id = lab.submit(f"{IN_IMAGE} 'echo script > /note; echo ready; sleep 600'")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    assert lab.check(f"flurm ssh {job_id} cat /note") == "script\n"


def test_terminal_has_a_name_and_new_ones_can_be_opened(lab):
    code = "import os; print(os.path.exists(os.ttyname(0)), os.isatty(os.openpty()[1]))"
    in_terminal = "python -c 'import pty, sys; pty.spawn(sys.argv[1:])'"
    assert "True True" in lab.check(f"{in_terminal} {SRUN} --pty python3 -c '{code}'")


def test_sbatch_and_python_take_the_options(lab):
    lab.nodes[0].path("/mnt/alice/job.sh").write_text(
        f"#!/bin/sh\n#SBATCH -w node1 -o out --container-image={REGISTRY}\\#lab/base:1\ncat /etc/image\n"
    )
    assert lab.check("flurm sbatch -QW job.sh; cat out") == "base\n"
    submit = f'flurm.submit("cat /etc/image", container_image="{IMAGE}", nodelist="node1", output="py").wait()'
    assert lab.check(f"python -c 'import flurm; {submit}'; cat py") == "base\n"


@pytest.mark.parametrize(("command", "status"), [("exit 7", 7), ("kill -SEGV $$", 139)])
def test_exit_status_is_the_same_as_on_the_host(lab, command, status):
    inside, outside = (lab.run(f"flurm srun -w node1 {option} sh -c '{command}'") for option in (IN_IMAGE, ""))
    assert (inside.exit, inside.stderr) == (status, outside.stderr)


def test_signals_arrive_once_and_cancel_gives_time_to_clean_up(lab):
    job_id = lab.submit(f"{IN_IMAGE} python3 work/signals.py")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    lab.check(f"flurm scancel --full --signal USR1 {job_id}")
    lab.wait_for(f"flurm logs {job_id}", "USR1")
    lab.check(f"flurm cancel {job_id}")
    lab.wait_for(f"flurm logs {job_id}", "TERM after 1 base")
    state_of(lab, job_id, "CANCELLED")


def test_time_limit_ends_the_container(lab):
    job_id = lab.submit(f"{IN_IMAGE} --time 5 'sleep 600 & echo ready; sleep 600'")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    lab.check(f"flurm scontrol update job={job_id} EndTime=now+2", "root")
    state_of(lab, job_id, "TIMEOUT")


def test_suspension_stops_the_container(lab):
    job_id = lab.submit(f"{IN_IMAGE} --fence 'echo ready; exec sleep 601'")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    for command, state in (("suspend", "T"), ("resume", "S")):
        lab.check(f"flurm scontrol {command} {job_id}", "root")
        lab.wait_for("ps -C sleep -o state=,args=", f"{state} sleep 601")


def test_memory_is_limited_and_accounted(lab):
    allocate = "python3 -c 'import time; data = b\"x\" * (200 << 20); time.sleep({})'"
    state_of(lab, lab.submit(f"{IN_IMAGE} --mem 150M {allocate.format(600)}"), "OUT_OF_MEMORY")
    job_id = lab.submit(f"{IN_IMAGE} --mem 1G {allocate.format(0)}")
    peak = lab.wait_for(f"flurm sacct -nP -j {job_id}.batch -o MaxRSS --units M", "M")
    assert 200 <= float(peak.strip().removesuffix("M")) < 300


def test_job_survives_a_crash_of_flurmd_and_is_cleaned_up_afterwards(lab):
    job_id = lab.submit(f"{IN_IMAGE} python3 work/signals.py")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    lab.crash_flurmd()
    lab.check(f"flurm cancel {job_id}")
    lab.wait_for(f"flurm logs {job_id}", "TERM after 0 base")


def test_nothing_keeps_running_after_the_stepd_is_killed(lab):
    job_id = lab.submit(f"{IN_IMAGE} --no-requeue 'echo stepd $PPID; exec sleep 600'")
    lab.check(f"kill -KILL {lab.wait_for(f'flurm logs {job_id}', 'stepd').split()[1]}", "root")
    wait_until(lambda: not lab.processes(), TIMEOUT_S / 8)
    lab.check("touch -d '1 hour ago' /var/spool/flurm/slurmd/images/1001/*/steps/*")
    lab.check(f"{SRUN} true")  # It removes the abandoned files.


def test_ending_one_job_leaves_the_users_other_container_intact(lab):
    first, second = (lab.submit(f"{IN_IMAGE} python3 work/signals.py") for _ in range(2))
    for job_id in (first, second):
        lab.wait_for(f"flurm logs {job_id}", "ready")
    for job_id in (first, second):
        lab.check(f"flurm cancel {job_id}")
        lab.wait_for(f"flurm logs {job_id}", "TERM after 0 base")
        state_of(lab, job_id, "CANCELLED")
        assert lab.check(f"{SRUN} cat /etc/image") == "base\n"


def test_image_is_pulled_once_for_each_node_and_user(lab):
    image = lab.push("once")
    lab.check(f"flurm srun -w node1 --container-image {image} true", "bob")
    one_pull = lab.count_pulls(lab.nodes[0], "once")
    command = f"flurm srun -N 2 -n 4 --container-image {image} cat /etc/image"
    assert lab.check(f"{command} & {command}; wait $!; {command}").split() == ["once"] * 12
    assert [lab.count_pulls(node, "once") for node in lab.nodes] == [2 * one_pull, one_pull] != [0, 0]


def test_changed_tag_is_pulled_on_request(lab):
    command = f"flurm srun -w node1 --container-image {lab.push('old', tag='moving')}"
    lab.check(f"{command} true")
    lab.push("new", tag="moving")
    outputs = [lab.check(f"{command} {option} cat /etc/image") for option in ("", "--container-pull", "")]
    assert outputs == ["old\n", "new\n", "new\n"]


@pytest.mark.parametrize("watched", ["", "--heartbeat-file alive"], ids=["output", "heartbeat"])
def test_slow_pull_is_shown_and_is_no_stall(lab, watched):
    image = lab.push(f"slow{len(watched)}")
    command = f"'srun -N 1 -w node2 --container-image {image} cat /etc/image'"
    with lab.registry_stopped(lab.nodes[1]):
        job_id = lab.submit(f"-N 2 --stall-timeout 3s {watched} {command}")
        lab.wait_for(f"flurm why {job_id}", f"waiting for the image {image}, which is being pulled on node2")
        lab.wait_for(f"flurm logs {job_id} | grep -c 'pulling image' | sed 's/^[6-9]$/enough/'", "enough")
    state_of(lab, job_id, "COMPLETED")


def test_cancel_during_a_pull_leaves_a_usable_cache(lab):
    image = lab.push("cancelled")
    with lab.registry_stopped(lab.nodes[0]):
        job_id = lab.submit(f"--container-image {image} true")
        lab.wait_for(f"flurm why {job_id}", "being pulled on node1")
        assert lab.check(f"{SRUN} cat /etc/image") == "base\n"
        lab.check(f"flurm cancel {job_id}")
        state_of(lab, job_id, "CANCELLED")
    result = lab.run(f"flurm run -w node1 --container-image {image} cat /etc/image")
    assert result.stdout.splitlines() == [f"flurm: pulling image {image} on node1", "cancelled"]


def test_missing_image_fails_with_the_registrys_message(lab):
    job_id = lab.submit(f"--container-image {REGISTRY}/lab/nope:1 true")
    assert lab.run(f"flurm wait {job_id}").exit == 125
    assert re.search("(?s)manifest unknown.*Check the image's name", lab.check(f"flurm why {job_id}"))
    assert lab.check("flurm sinfo -hN -o %E").split() == ["none", "none"]


def test_login_and_cached_image_belong_to_one_user(lab):
    command = f"flurm srun -w node1 --container-image {PRIVATE_REGISTRY}/lab/base:1 cat /etc/image"
    login = json.dumps({"auths": {PRIVATE_REGISTRY: {"auth": "YWxpY2U6c2VjcmV0"}}})
    assert lab.check(f"mkdir -p .docker; echo '{login}' > .docker/config.json; {command}") == "base\n"
    result = lab.run(command, "bob")
    assert result.exit == 125 and "authentication required" in result.stderr


def test_other_user_reaches_neither_cache_nor_container(lab):
    job_id = lab.submit(f"{IN_IMAGE} 'echo ready; sleep 600'")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    [socket] = lab.check("find /var/lib /var/spool -type s -name container", "root").split()
    connect = f"python -c 'import socket; socket.socket(socket.AF_UNIX).connect(\"{socket}\")'"
    lab.check(connect)
    assert "PermissionError" in lab.run(connect, "bob").stderr
    assert "Permission denied" in lab.run(f"ls {Path(socket).parents[1]}/images/1001", "bob").stderr


def test_root_in_the_container_has_no_more_rights_than_the_user(lab):
    lab.check("mkdir -p /var/lib/secret; echo x > /var/lib/secret/file; chmod 600 /var/lib/secret/file", "root")
    options = "--container-remap-root --container-mounts /var/lib/secret:/secret"
    result = lab.run(f"{SRUN} {options} sh -c 'id -u; echo new > {FOREIGN_FILE}; touch own; cat /secret/file'")
    assert (result.stdout, result.stderr.count("Permission denied")) == ("0\n", 1)
    assert lab.check("stat -c %U own") == "alice\n"


@pytest.mark.parametrize("user", ["alice", "bob"])
def test_only_a_named_container_keeps_changes(lab, user):
    lab.check(f"{SRUN} sh -c 'echo changed > /etc/image'", user)
    assert lab.check(f"{SRUN} cat /etc/image", user) == "base\n"
    reuse = "flurm srun -w node1 --container-name kept cat /etc/image"
    assert "no container named kept" in lab.run(reuse, user).stderr
    lab.check(f"{SRUN} --container-name kept sh -c 'echo $USER $FROM_IMAGE > /etc/image'", user)
    assert lab.check(reuse, user) == f"{user} yes\n"


def test_local_archive_is_loaded_again_when_it_changes(lab):
    for name, write in (("docker", lab.write_archive), ("oci", lab.write_oci_archive)):
        shutil.copy(write(name), lab.nodes[0].path("/mnt/alice/image.tar"))
        assert lab.check("flurm srun -w node1 --container-image ./image.tar cat /etc/image") == f"{name}\n"


def test_cache_evicts_the_least_recently_used_image_that_is_not_running(lab):
    images = [lab.push(f"big{number}", padding_mib=CACHE_MIB // 3) for number in range(3)]
    job_id = lab.submit(f"--container-image {images[0]} python3 work/signals.py")
    lab.wait_for(f"flurm logs {job_id}", "ready")
    pulls = [lab.run(f"flurm srun -w node1 --container-image {images[n]} true").stderr for n in (1, 2, 2, 0, 1)]
    assert ["pulling" in text for text in pulls] == [True, True, False, False, True]
    assert int(lab.check("du -sm $(find /var/lib /var/spool -path '*/images/1001' -prune)", "root").split()[0]) < 450
    lab.check(f"{SRUN} true")  # The other tests expect no pull.


@pytest.mark.deselect(when=lambda runtime, **_: runtime != "podman")
def test_container_has_only_the_jobs_gpus(lab, runtime):
    show = "sh -c 'echo /dev/nvidia* $CUDA_VISIBLE_DEVICES'"
    state_of(lab, lab.submit("--gpus 1 sleep 600"), "RUNNING")
    assert lab.check(f"{RUN} --gpus 2 {show}") == "/dev/nvidia1 /dev/nvidia2 0,1\n"
    assert lab.check(f"{SRUN} {show}") == "/dev/nvidia*\n"


@pytest.mark.deselect(when=lambda runtime, **_: runtime != "podman")
@pytest.mark.parametrize("user", ["bob", "root"])
def test_newer_cdi_specification_works_and_stays_unchanged_on_the_node(lab, runtime, user):
    assert lab.check(f"{SRUN} --gpus 1 sh -c 'echo /dev/nvidia*'", user) == "/dev/nvidia0\n"
    assert "additionalGids" in lab.check("cat /etc/cdi/nvidia.json", user)


@pytest.mark.deselect(when=lambda runtime, **_: runtime != "apptainer")
def test_sif_file_runs(lab, runtime):
    program = ensure_conda_env("apptainer") / "bin/apptainer"
    build = f"PATH={program.parent}:$PATH apptainer -s build lab.sif docker-archive:{lab.write_archive('sif')}"
    lab.nodes[1].check(build, "alice")  # On node1, the simulated driver's mount keeps users from mounting /proc.
    assert lab.check("flurm srun -w node2 --container-image lab.sif cat /etc/image") == "sif\n"


@pytest.mark.deselect(when=lambda runtime, **_: runtime != "podman")
def test_node_without_a_working_runtime_is_avoided_and_doctor_says_why(lab, runtime):
    node = lab.nodes[1]
    assert "no subuid range for bob" in node.run("flurm doctor", "bob").stdout
    assert "subuid" not in node.run("flurm doctor", "alice").stdout
    with lab.without_program(node, "crun"):
        assert "crun is not installed" in node.run("flurm doctor").stdout
        lab.wait_for(f"flurm run -w node2 {IN_IMAGE} true 2>&1", "needs Podman or Apptainer")
        assert lab.check(f"flurm run 'srun {IN_IMAGE} printenv SLURMD_NODENAME'") == "node1\n"
        result = lab.run(f"flurm salloc -Q -w node2 flurm srun {IN_IMAGE} true")
        assert result.exit == 125 and "crun is not installed" in result.stderr
