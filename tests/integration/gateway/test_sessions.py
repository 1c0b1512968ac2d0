"""`flurm ssh`, `flurm forward` and `flurm dev` with real OpenSSH, on a joined cluster whose hosts share no files."""

import os
import re
import shlex
import sys
import textwrap

import pynvml
import pytest

from tests.support.conda import needs_micromamba
from tests.support.hosts import sessions
from tests.support.hosts.gpus import WITH_LIBRARIES
from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.hosts.sessions import in_background
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, needs_micromamba, sessions.needs_ssh]
ECHO_SERVER = """
import socket
server = socket.create_server(("127.0.0.1", 7000))
print("ready", flush=True)
while True:
    with server.accept()[0] as client:
        client.sendall(client.makefile("rb").read()[::-1])
"""
ECHO_CLIENT = """
import os, socket
data = os.urandom(8 << 20)
client = socket.create_connection(("127.0.0.1", 7000))
client.sendall(data)
client.shutdown(socket.SHUT_WR)
assert client.makefile("rb").read() == data[::-1]
"""
SILENT_SERVER = "import socket, time; s = socket.create_server(('127.0.0.1', 7001)); print(1); time.sleep(999)"
CONNECT = """
from flurm.client.connection import client_from_config
from flurm.client.tunnels import websocket
controller = client_from_config()
"""


@pytest.fixture(scope="module")
def lab():
    openssh, jupyter = sessions.find_openssh(), sessions.find_jupyter()
    with Network(openssh, jupyter, has_slurm=False) as network:
        lab = SeparateHomes(network, controllers=1, gpus=2)
        lab.controllers[0].check("flurm config set gpu_sample_interval=1")
        sessions.install_programs(lab.nodes[0], openssh, jupyter)
        lab.nodes[1].check(sessions.show_openssh(openssh))
        lab.jupyter = jupyter
        yield lab


@pytest.fixture
def host(lab):
    yield lab.controllers[0]
    lab.controllers[0].check("flurm scancel --partition debug; flurm remote disable")
    wait_until(lambda: not lab.controllers[0].check("flurm squeue -h"), TIMEOUT_S / 2)


def python(code):
    return f"python -c {shlex.quote(textwrap.dedent(code))}"


def start_job(host, arguments="sleep 999", prefix=""):
    job = host.check(f"{prefix} flurm submit --parsable -w node1 {arguments}", "alice").strip()
    wait_until(lambda: state_of(host, job) == "RUNNING", TIMEOUT_S / 2)
    return job


def start_dev(host, options=""):
    return re.match(r"Job (\d+) is running on node1", host.check(f"flurm dev -w node1 {options}", "alice"))[1]


def state_of(host, job):
    return host.check(f"flurm squeue -h -t all -j {job} -o %T").strip()


def test_session_is_a_step_with_the_environment_directory_and_resources_of_the_job(lab, host):
    host.check("mkdir -p project; echo code > project/file", "alice")
    report = "echo $MINE $SLURM_JOB_ID $SLURM_STEP_ID $CUDA_VISIBLE_DEVICES $PATH; pwd; umask; ulimit -m; nproc; id"
    job = start_job(host, f"--sync project -G1 -c1 --mem 300M '({report}) > report; sleep 999'", "umask 27; MINE=yes")
    result = host.run(f"flurm ssh {job} 'cat file; {report}; exit 7'", "alice")
    expected = lab.wait_for_output(host, f"flurm ssh {job} cat file report", "uid=")
    assert (result.stdout, result.stderr, result.exit) == (expected, "", 7)
    assert result.stdout.startswith(f"code\nyes {job} 0 ")
    assert host.check(f"flurm squeue -hs -j {job} -o '%i %j'").count(" ssh\n") == 1


def test_shell_has_a_terminal_and_the_path_of_the_job(host):
    job = start_job(host, prefix="PATH=/mine:$PATH")
    typed = "echo 'tty; echo path=$PATH; exit 5'"
    result = host.run(f"{typed} | script -qec 'flurm ssh {job}' /dev/null", "alice")
    assert (result.exit, "/dev/pts/" in result.stdout, "path=/mine:" in result.stdout) == (5, True, True), result


def test_session_enters_an_allocation_without_a_script(host):
    command = "flurm salloc -Q -w node1 -G1 -J held sh -c \"flurm ssh held 'hostname; echo \\$CUDA_VISIBLE_DEVICES'\""
    assert host.check(command, "alice") == "node1\n0\n"


def test_session_does_not_keep_the_job_from_running_steps(host):
    job = start_job(host, "-G1 -c1 --mem 300M sleep 999")
    assert host.check(f"flurm ssh {job} flurm srun --immediate=20 printenv CUDA_VISIBLE_DEVICES", "alice") == "0\n"


def test_session_does_not_change_the_result_of_the_job(host):
    job = start_job(host, "'until rm go 2>/dev/null; do sleep 1; done'")
    host.run(f"flurm ssh {job} 'touch go; sleep 999'", "alice")
    host.check(f"flurm wait {job}", "alice")
    assert "DerivedExitCode=0:0\n" in host.check(f"flurm scontrol -d show job {job}")


def test_session_outlasts_a_restart_of_flurmd(lab, host):
    node, job = lab.nodes[0], start_job(host)
    waits = "echo inside; until rm go 2>/dev/null; do sleep 0.1; done; echo still"
    with in_background(host, "alice", f"exec flurm ssh {job} '{waits}'") as command:
        command.wait_for("inside")
        pid = re.search(r"pid=(\d+)", node.check("ss -Hltnp sport = 6818"))[1]
        node.check(f"kill -KILL {pid}")
        node.check("touch go", "alice")
        command.wait_for("still")
    node.check(f"{WITH_LIBRARIES} flurmd")
    wait_until(lambda: host.run(f"flurm ssh {job} true", "alice").exit == 0, TIMEOUT_S / 2)


def test_step_that_cannot_start_is_reported(lab, host):
    job, interpreter = start_job(host), os.path.realpath(sys.executable)
    lab.nodes[0].check(f"install -m 700 {interpreter} /run/private; mount --bind /run/private {interpreter}")
    try:
        assert (
            f"step {job}.0, which serves connections to the job, has failed"
            in host.run(f"flurm ssh {job}", "alice").stderr
        )
    finally:
        lab.nodes[0].check(f"umount -l {interpreter}")


def test_background_process_outlives_its_session_but_not_the_job(lab, host):
    job = start_job(host)
    pid, directory = host.check(
        f"flurm ssh {job} 'nohup sleep 888 >/dev/null 2>&1 & echo $!; grep -zo \"/tmp/flurm-step-[0-9a-f]*\" "
        "/proc/$PPID/cmdline /proc/*/cmdline -h | head -zn1 | tr -d \"\\0\"'", "alice",
    ).split()  # fmt: skip
    lab.nodes[0].check(f"test -d /proc/{pid} -a -d {directory}")
    host.check(f"flurm cancel {job}", "alice")
    wait_until(lambda: lab.nodes[0].run(f"test -d /proc/{pid} -o -d {directory}").exit, TIMEOUT_S / 2)


def test_large_transfers_arrive_intact_on_simultaneous_connections(host):
    job = start_job(host)
    host.check("flurm ssh-config > config; head -c 30M /dev/urandom > big", "alice")
    upload = f"scp -F config big {job}.flurm:one & rsync -e 'ssh -F config' big {job}.flurm:two; wait $!"
    host.check(f"{upload}; ssh -F config {job}.flurm 'cmp one two && cat one; rm one two' | cmp - big; rm big", "alice")
    assert host.check(f"flurm squeue -hs -j {job} -o %j").count("ssh") == 1


def test_forwarded_port_carries_both_directions_for_its_user_only(host):
    job = start_job(host, python(ECHO_SERVER))
    wait_until(lambda: "ready" in host.run(f"flurm logs {job}", "alice").stdout)
    through_ssh = f"flurm ssh-config > config; printf abc | ssh -F config -W localhost:7000 {job}.flurm"
    assert host.check(through_ssh, "alice") == "cba"  # VS Code reaches its server in this way.
    with in_background(host, "alice", f"exec flurm forward {job} 7000") as command:
        command.wait_for("http://127.0.0.1:7000/")
        host.check(python(ECHO_CLIENT), "alice")
        assert host.run(python(ECHO_CLIENT), "bob").exit
        command.wait_for("not from your user")
        assert "cannot listen on local port 7000" in host.run(f"flurm forward --port 7000 {job} 1", "alice").stderr
        host.check(f"flurm cancel {job}", "alice")
        command.wait_for(f"job {job} has ended as CANCELLED")
        assert command.process.wait(TIMEOUT_S) == 0


@pytest.mark.parametrize("user", ["bob", "root"])
def test_only_the_owner_gets_in(lab, host, user):
    job = start_dev(host)
    assert "only its owner" in host.run(f"flurm ssh {job} true", user).stderr
    assert (
        "you have no job"
        in host.run(python(f"{CONNECT}websocket.probe(controller.gateway(), {job}, '1')"), user).stderr
    )
    ask_node = f"""{CONNECT}
from flurm.net import rpc
from protocol.constants import MessageType as Type
from protocol.errno import Errno
from protocol.messages import ForwardData
from protocol.versions import NEWEST
data = b'{{"service": "1", "key": ""}}'
request = ForwardData("/dev/null/flurm-tunnel/{job}", len(data), data)
address = "{lab.nodes[0].address}", 6818
reply = rpc.call(address, Type.REQUEST_FORWARD_DATA, request, version=NEWEST, signer=controller.signer)
print(Errno(reply.body.return_code).name)
"""
    assert host.check(python(ask_node), user) == "ESLURM_USER_ID_MISSING\n"


def test_other_users_of_the_node_reach_neither_the_server_nor_jupyter(lab, host):
    node = lab.nodes[0]
    ports = node.check("ss -Hltn")
    with in_background(host, "alice", f"PATH=$PATH:{lab.jupyter}/bin exec flurm dev -w node1 --jupyter") as command:
        url, token = command.wait_for(r"http\S+\n").strip().split("?token=")
        assert host.check(f"curl -s -o /dev/null -w %{{http_code}} {url}api/kernels", "alice") == "403"
        assert node.check("ss -Hltn") == ports
        paths = node.check("find /var -name tunnels -type s; ss -Hlx | grep -o '/tmp/.*jupyter.sock'").split()
        assert len(paths) == 2
        for path in paths:
            attempt = python(f"import socket; socket.socket(socket.AF_UNIX).connect('{path}')")
            assert "PermissionError" in node.run(attempt, "bob").stderr
        assert token not in node.run("ps -eww -o args; cat /mnt/alice/*.out", "bob").stdout
        command.signal("INT")
        command.wait_for("was not cancelled")


def test_revocation_closes_a_session_and_refuses_the_next(lab, host):
    host.check("flurm remote enable")
    laptop = add_laptop(lab.network)
    log_in(laptop, host, "alice")
    job = start_job(host)
    with in_background(laptop, USER, f"exec flurm ssh {job} 'echo inside; sleep 999'") as command:
        command.wait_for("inside")
        host.check("flurm remote revoke --user alice")
        assert command.process.wait(TIMEOUT_S) == 255
    assert "revoked" in laptop.run(f"flurm ssh {job} true", USER).stderr


def test_tunnels_are_limited_for_each_user(host):
    job = start_job(host, python(SILENT_SERVER))
    wait_until(lambda: host.run(f"flurm logs {job}", "alice").stdout)
    hold = f"""{CONNECT}
import asyncio, contextlib
async def main():
    async with contextlib.AsyncExitStack() as stack:
        try:
            for count in range(100):
                await stack.enter_async_context(websocket.open_tunnel(controller.gateway(), {job}, "7001"))
        except Exception as error:
            print(count, error, flush=True)
            await asyncio.sleep(999)
asyncio.run(main())
"""
    with in_background(host, "alice", f"exec {python(hold)}") as command:
        assert command.wait_for(".+\n") == "64 you have 64 open tunnels; close some\n"
        assert host.check("flurm dev -w node2 --chdir /tmp -o /dev/null >&2; flurm ssh dev id -un", "bob") == "bob\n"
    wait_until(lambda: host.run(f"flurm ssh {job} true", "alice").exit == 0)


def test_idle_job_ends_and_says_why_also_after_it_was_purged(host):
    job = start_dev(host, "-G1 --idle 3s --comment mine")
    host.check(f"flurm wait {job}", "alice")

    def assert_explained():
        for command in ("logs", "why", "ssh", "show"):
            result = host.run(f"flurm {command} {job}", "alice")
            assert "no connection and no CPU or GPU activity for 0:03" in result.stdout + result.stderr, command

    assert_explained()
    host.check("flurm config set min_job_age=2")
    try:
        wait_until(lambda: job not in host.check("flurm squeue -h -t all -o %i").split(), TIMEOUT_S / 2)
    finally:
        host.check("flurm config unset min_job_age")
    assert_explained()


def assert_outlives_idle_job(host, job):
    host.check(f"flurm wait {start_dev(host, '-c1 --mem 100M --idle 8s')}", "alice")
    assert state_of(host, job) == "RUNNING"


def test_connection_is_activity_until_its_client_is_gone(host):
    job = start_dev(host, "-c1 --mem 100M --idle 5s")
    with in_background(host, "alice", f"exec flurm ssh {job} 'echo inside; sleep 999'") as command:
        command.wait_for("inside")
        assert_outlives_idle_job(host, job)
    host.check(f"flurm wait {job}", "alice")


def test_cpu_use_in_the_background_is_activity(lab, host):
    job = start_dev(host, "-c1 --mem 100M --idle 5s")
    loop = "while :; do head -c 20M /dev/zero | sha256sum; sleep 0.3; done"
    pid = host.check(f"flurm ssh {job} \"setsid env -i sh -c '{loop}' >/dev/null 2>&1 & echo \\$!\"", "alice")
    assert_outlives_idle_job(host, job)
    lab.nodes[0].check(f"kill {pid}")
    host.check(f"flurm wait {job}", "alice")


def test_busy_or_unmeasured_gpu_is_not_idle(lab, host):
    nvidia = lab.nvidia["node1"]
    nvidia.set(utilization=80)
    job = start_dev(host, "-G1 -c1 --mem 100M --idle 2s")
    assert_outlives_idle_job(host, job)
    nvidia.set(utilization=0, nvmlDeviceGetUtilizationRates=pynvml.NVML_ERROR_NOT_SUPPORTED)
    lab.wait_for_output(host, f"flurm logs {job}", "the use of its GPUs is not measured")
    nvidia.set(nvmlDeviceGetUtilizationRates=0)
    host.check(f"flurm wait {job}", "alice")


def test_dev_job_passes_its_owners_sweep_that_fills_the_quota(host):
    host.check("flurm quota set --per-user gpus=1")
    try:
        sweep = host.check("flurm submit --parsable --gpus 1 --array 1-3 sleep 999", "alice").strip()
        wait_until(lambda: state_of(host, f"{sweep}_1") == "RUNNING", TIMEOUT_S)
        with in_background(host, "alice", "exec flurm dev -w node1 --gpus 1") as dev:
            dev.wait_for("pending: GPU or device limit of its user reached")
            host.check(f"flurm cancel {sweep}_1", "alice")
            dev.wait_for("is running on node1")
    finally:
        host.check("flurm quota unset --per-user")


@pytest.mark.parametrize(("options", "requeue"), [("", 0), ("--preemptible", 1), ("--retries 1", 1), ("--requeue", 1)])
def test_dev_job_is_requeued_only_on_request(host, options, requeue):
    assert f"Requeue={requeue} " in host.check(f"flurm show {start_dev(host, options)}", "alice")


def test_default_stall_timeout_does_not_end_a_dev_job(host):
    host.check("flurm config set partition_defaults.debug.stall_timeout=2s")
    try:
        job = start_dev(host, "-c1 --mem 100M --requeue")
        silent = start_job(host, "-c1 --mem 100M --retries 0 --stall-timeout 4s sleep 999")
        assert host.run(f"flurm wait {silent}", "alice").exit
        assert "--stall-timeout=2s" in host.check(f"flurm show {job}", "alice")
        assert host.check(f"flurm squeue -h -j {job} -O State:,RestartCnt:") == "RUNNING0\n"
    finally:
        host.check("flurm config unset partition_defaults.debug.stall_timeout")


def test_missing_programs_are_named_and_leave_no_job(lab, host):
    node = lab.nodes[1]
    sshd = sessions.find_openssh() / "usr/sbin/sshd"
    node.check(f"mount --bind /dev/null {sshd}")
    try:
        assert "node node2 has no sshd" in host.run("flurm dev -w node2", "alice").stderr
        assert "neither jupyter-lab nor" in host.run("flurm dev -w node2 --jupyter", "alice").stderr
        wait_until(lambda: not host.check("flurm squeue -h"))
        assert "this node has no sshd" in node.run("flurm doctor").stdout
        assert "there is no sshd on node2," in host.run("flurm doctor --cluster --nodes node[1-2]").stdout
    finally:
        node.run(f"umount {sshd}")


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("dev --gpus 1 bash", "takes no command"),
        ("dev --gpus 1 --idle soon", "invalid value 'soon' for --idle"),
        ("dev --array 1-2", "does not take --array"),
        ("dev -N2", "add --idle 0"),
        ("dev --port 1", "--port needs --jupyter"),
        ("ssh 9999", "does not exist"),
        ("ssh nameless", "no current job named 'nameless'"),
        ("ssh $(flurm submit --parsable --hold true)", "is pending"),
        ("forward 1 65536", "expected a number from 1 to 65535"),
    ],
)
def test_mistake_is_explained(host, command, message):
    result = host.run(f"flurm {command}", "alice")
    assert result.exit
    assert message in result.stderr
