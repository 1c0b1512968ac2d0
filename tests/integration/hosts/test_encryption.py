"""The traffic between the hosts of a joined cluster, as captured on their own interfaces."""

import contextlib
import json
import shutil
from types import SimpleNamespace

import pytest

from tests.support.hosts.capture import capturing
from tests.support.hosts.machines import Machines
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts, patched
from tests.support.hosts.sessions import in_background
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]

STATE = "/var/lib/flurm"
SECRET = "the-secret-word"
KILL_FLURMD = """pid=$(grep 'node daemon ready' /var/log/flurm/flurmd.log | tail -1 | grep -oP '"pid": \\K[0-9]+')
kill -KILL $pid; while grep -qs 'State:.[^Z]' /proc/$pid/status; do sleep 0.05; done"""
IN_TERMINAL = """python -c 'import pty, sys; sys.exit(pty.spawn(sys.argv[1:]))'"""


@pytest.fixture(scope="module")
def lab():
    with Network() as network:
        controller, node1, node2, login = hosts = [network.add(name) for name in ("ctl", "node1", "node2", "login")]
        join = controller.init().node
        controller.check("flurm config set PrologFlags=X11")
        node1.check(join)
        node2.check(join)
        login.check(f"flurm join {controller.check('flurm nodes token create --role login')}")
        yield SimpleNamespace(controller=controller, node1=node1, node2=node2, login=login, hosts=hosts)


@contextlib.contextmanager
def only_tls(lab):
    with capturing(lab.controller, lab.node1, lab.node2) as capture:
        yield capture
    assert capture.first_payloads()
    assert capture.plain_connections() == {}
    assert SECRET.encode() not in capture.data


def wait_for(host, condition, user="alice"):
    host.check(f"until {condition}; do sleep 0.2; done", user)


def ports(ends):
    return {int(end.split()[-1]) for end in ends}


def test_run_logs_and_cp_show_no_secret(lab):
    with only_tls(lab):
        run = "flurm run --sync --env TOKEN -J first 'echo $TOKEN; cat input > result'"
        assert SECRET in lab.login.check(f"mkdir code; cd code; echo {SECRET} > input; TOKEN={SECRET} {run}", "alice")
        assert SECRET in lab.login.check("flurm logs $(flurm squeue -h -t all -n first -o %i)", "alice")
        assert (
            lab.login.check(
                "mkdir copy; flurm cp $(flurm squeue -h -t all -n first -o %i):result copy >&2; cat copy/result",
                "alice",
            )
            == f"{SECRET}\n"
        )
        assert "first" in lab.login.check("flurm sacct; flurm queue; flurm history", "alice")


def test_srun_streams_show_no_secret(lab):
    with only_tls(lab):
        assert lab.login.check(f"echo {SECRET} | flurm srun -N2 cat", "alice") == f"{SECRET}\n" * 2
        assert SECRET in lab.login.check(f"{IN_TERMINAL} flurm srun --pty echo {SECRET}", "alice")
        lab.login.check("head -c 20M /dev/urandom > big; flurm srun -n1 cat < big | cmp - big", "alice")


def test_slurms_own_srun_keeps_its_plain_protocol(lab):
    with capturing(lab.node1) as capture:
        assert lab.login.check(f"srun -N2 echo {SECRET}", "alice") == f"{SECRET}\n" * 2
    assert SECRET.encode() in capture.data and capture.plain_connections()


def test_waiting_salloc_notices_and_sattach_show_no_secret(lab):
    step = f"flurm srun -N2 sh -c 'echo {SECRET}; until [ -e finish ]; do sleep 0.2; done'"
    with only_tls(lab), in_background(lab.login, "alice", f"exec flurm salloc -H -N2 {step}") as salloc:
        job = salloc.wait_for(r"(?<=allocation )\d+")
        lab.login.check(f"flurm scontrol release {job}", "alice")
        salloc.wait_for(SECRET)
        lab.controller.check(f"flurm scontrol notify {job} notice-{SECRET}")
        salloc.wait_for(f"notice-{SECRET}")
        with in_background(lab.login, "alice", f"exec flurm sattach {job}.0") as sattach:
            sattach.wait_for(SECRET)
            lab.login.check("touch finish", "alice")
            assert sattach.process.wait(TIMEOUT_S) == salloc.process.wait(TIMEOUT_S) == 0


def test_x11_shows_no_secret(lab):
    display = """
import socket
x = socket.socket(socket.AF_UNIX); x.bind('/tmp/.X11-unix/X77'); x.listen(); print('up', flush=True)
print(x.accept()[0].recv(99))"""
    program = f"""
import os, socket
x = socket.create_connection(('127.0.0.1', 6000 + int(float(os.environ['DISPLAY'].split(':')[1]))))
x.sendall(b'{SECRET}'); x.recv(1)"""
    lab.login.check("mkdir -p /tmp/.X11-unix; mount -t tmpfs tmpfs /tmp/.X11-unix")
    lab.login.check(f"xauth add :77 . {'ab' * 16}", "alice")
    with only_tls(lab), in_background(lab.login, "alice", f'exec python -c "{display}"') as server:
        server.wait_for("up")
        lab.login.check(f'DISPLAY=:77 flurm srun --x11 python -c "{program}"', "alice")
        server.wait_for(SECRET)


@pytest.mark.skipif(shutil.which("mpicc.openmpi") is None, reason="needs Open MPI")
def test_pmix_wires_up_over_tls(lab):
    lab.login.check(f"mpicc.openmpi -o sum {ROOT}/tests/support/steps/sum.c", "alice")
    with capturing(lab.node1) as capture:
        lab.login.check("OMPI_MCA_btl_tcp_port_min_v4=5000 flurm srun --mpi=pmix -N2 ./sum", "alice")
    assert any(20000 <= port < 32000 for ends in capture.first_payloads() for port in ports(ends))
    # The program's own messages are not FLURM's.
    assert all(ports(ends) & set(range(5000, 5010)) for ends in capture.plain_connections())


def test_pmi2_wires_up_over_tls(lab):
    requests = f"cmd=init pmi_version=1 pmi_subversion=1\\ncmd=put kvsname=k key=a value={SECRET}\\ncmd=barrier_in\\n"
    task = f"""printf "{requests}" >&$PMI_FD; grep -m1 barrier_out <&$PMI_FD; echo cmd=finalize >&$PMI_FD"""
    with only_tls(lab):
        assert lab.login.check(f"flurm srun --mpi=pmi2 -N2 bash -c '{task}'", "alice").count("barrier_out") == 2


def test_calls_of_the_python_api_show_no_secret(lab):
    program = f"import flurm; print(len(list(flurm.map(str.lower, ['{SECRET}' * 100000]))[0]))"
    with only_tls(lab):
        assert lab.login.check(f'python -c "{program}"', "alice") == f"{len(SECRET) * 100000}\n"


def test_tunnel_shows_no_secret_and_outlives_its_node_daemon(lab):
    echo = (
        "import socket as s; c = s.create_server(('127.0.0.1', 7000)).accept()[0]; c.sendall(c.makefile('rb').read())"
    )
    client = f"""
import os, socket, time
c = socket.create_connection(('127.0.0.1', 7001)); c.sendall(b'{SECRET}' * 200000); print('sent', flush=True)
while not os.path.exists('restarted'): time.sleep(0.1)
c.shutdown(socket.SHUT_WR); print('received', len(c.makefile('rb').read()))"""
    lab.login.path("/mnt/alice/echo.py").write_text(echo)
    job = lab.login.check("flurm sbatch --parsable -w node1 --wrap 'python echo.py; sleep 900'", "alice").strip()
    wait_for(lab.node1, "grep -q :1B58 /proc/net/tcp")
    with only_tls(lab), in_background(lab.login, "alice", f"exec flurm forward {job} 7000 --port 7001") as forward:
        forward.wait_for("7001")
        with in_background(lab.login, "alice", f'exec python -c "{client}"') as user:
            user.wait_for("sent")
            wait_for(lab.node1, "grep -q ':1B58 [0-9A-F:]* 01' /proc/net/tcp")
            lab.node1.check(f"{KILL_FLURMD}; flurmd; touch /mnt/alice/restarted")
            assert user.wait_for(r"received \d+") == f"received {len(SECRET) * 200000}"
    lab.login.check(f"flurm scancel {job}", "alice")


def test_daemons_and_warm_commands_reuse_their_connections(lab):
    jobs = "for i in $(seq 10); do flurm sbatch -Q -o /dev/null -w node2 --wrap true; done"
    with capturing(lab.node2) as of_node:
        with capturing(lab.login) as of_commands:
            lab.login.check(jobs, "alice")
        wait_for(lab.login, "! flurm squeue -h | grep .")
    # Each connection has two directions, and each job takes at least two requests to or from its node.
    assert len(of_node.first_payloads()) < 20 and len(of_commands.first_payloads()) < 10


def test_every_host_has_the_ca_and_only_root_can_read_its_key(lab):
    assert len({host.check(f"cat {STATE}/tls/ca.pem", "bob") for host in lab.hosts}) == 1
    assert all(host.run(f"cat {STATE}/tls/host.pem", "bob").exit for host in (lab.node1, lab.login))
    assert all(lab.controller.run(f"cat {STATE}/tls/{name}", "bob").exit for name in ("ca.key", "key.pem"))


@pytest.mark.parametrize("damage", ["rm", "touch -d '2 days ago'"])
def test_certificate_renews_by_itself(lab, damage):
    for host in (lab.node1, lab.login):
        host.check(f"cp {STATE}/tls/host.pem /run/old.pem; {damage} {STATE}/tls/host.pem")
        wait_for(host, f"[ -e {STATE}/tls/host.pem ] && ! cmp -s /run/old.pem {STATE}/tls/host.pem", "root")
    assert lab.login.check("flurm srun -w node1 hostname", "alice") == "node1\n"


def test_only_an_enrolled_host_gets_a_certificate(lab):
    ask = """
from flurm.app import key_installation as k
from flurm.config import load
k.call_as_host(load('/etc/flurm/flurm.toml'), k.HostCredential(), k.Step.CERTIFY, 0)"""
    assert "no valid credential" in lab.node1.run(f'python -c "{ask}"').stderr


def test_step_and_hosts_follow_a_new_ca(lab):
    old = lab.login.check(f"cat {STATE}/tls/ca.pem")
    step = f"flurm srun -N2 sh -c 'echo started; until [ -e rotated ]; do sleep 0.2; done; echo {SECRET}'"
    with only_tls(lab), in_background(lab.login, "alice", f"exec {step}") as srun:
        srun.wait_for("started")
        assert "offline" not in lab.controller.check("flurm cluster rotate-keys -y --ca; touch /mnt/alice/rotated")
        assert srun.process.wait(TIMEOUT_S) == 0 and SECRET in srun.output
        assert lab.login.check("flurm srun -N2 echo again", "alice") == "again\n" * 2
    (new,) = {host.check(f"cat {STATE}/tls/ca.pem") for host in lab.hosts}
    assert old not in new
    assert json.loads(lab.login.check(f"cat {STATE}/cluster.json"))["plain_nodes"] == []


def test_node_that_joined_without_a_credential_keeps_plain_text_until_it_enrols():
    with Network() as network:
        controller, node = network.add("ctl"), network.add("node1")
        join = controller.init().node
        node.check(
            patched(join, "import flurm.cli.cluster.hosts.joining as j; j.Join._offer_credential = lambda *_: 0")
        )
        wait_for(controller, f"grep -q {node.address} {STATE}/cluster.json")
        assert controller.check("flurm srun hostname", "alice") == "node1\n"
        assert "node1" in controller.run("flurm doctor | grep -i encrypt").stdout
        node.check(join)
        wait_for(controller, f"! grep -q {node.address} {STATE}/cluster.json")
        with capturing(node) as capture:
            assert controller.check("flurm srun hostname", "alice") == "node1\n"
        assert capture.plain_connections() == {}


def test_srun_outlives_a_node_daemon_that_dies_during_the_prolog():
    with Network() as network:
        controller, node = network.add("ctl"), network.add("node1")
        join, prolog = controller.init().node, "/usr/local/bin/prolog"
        node.path(prolog).write_text("#!/bin/bash\nsleep 0.5; if mkdir /run/once; then sh /run/kill; fi\n")
        node.path("/run/kill").write_text(KILL_FLURMD)
        node.check(f"chmod +x {prolog}")
        controller.check(f"flurm config set Prolog={prolog}")
        node.check(join)
        with in_background(controller, "alice", "exec flurm srun hostname") as srun:
            wait_for(node, "[ -e /run/once ]")
            node.check(f"({KILL_FLURMD}) || true; flurmd")
            assert (srun.process.wait(TIMEOUT_S), srun.output.splitlines()[-1]) == (0, "node1")


def test_controller_that_dies_before_it_fetches_a_new_ca_gets_back_in():
    with Network() as network:
        first, second, third = map(network.add, ("ctl1", "ctl2", "ctl3"))
        join = first.init().controller
        second.check(join)
        third.check(join)
        wait_for(first, "echo n | flurm cluster rotate-keys 2>&1 | grep -q 'Replace the keys'", "root")
        third.check("ip rule add ipproto tcp dport 6815 prohibit")  # It cannot reach a join server until it reboots.
        first.run("flurm cluster rotate-keys -y --ca")
        third.power_off()
        third.boot()
        assert first.check(f"cat {STATE}/tls/ca.pem") != third.check(f"cat {STATE}/tls/ca.pem")
        third.check("flurm start")
        wait_for(third, "flurm status | head -1 | grep -q '(healthy)'", "root")
        assert first.check(f"cat {STATE}/tls/ca.pem") == third.check(f"cat {STATE}/tls/ca.pem")


def test_spare_encrypts_with_its_own_certificate_and_follows_a_new_ca():
    with Network() as network:
        machines = Machines(network, "one", "two")
        wait_for(machines["one"], "flurm doctor | grep -q 'other hosts are encrypted'", "root")
        for change in ("true", "flurm cluster rotate-keys -y --ca"):
            machines["one"].check(change)
            with capturing(machines["two"]) as capture:
                for host in machines:
                    assert host.check(f"flurm srun -N2 echo {SECRET}", "alice") == f"{SECRET}\n" * 2
            assert capture.first_payloads() and capture.plain_connections() == {}
