"""The changes that `flurm init` and `flurm join` make to a host: commands, host names and logind's setting."""

import shlex
from pathlib import Path

import pytest

from flurm.cli.slurm_programs import CLIENT_COMMANDS
from tests.support.hosts.network import TIMEOUT_S, Host, JoinCommands, Network, needs_hosts, patched
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
PAM_MODULE = Path("/lib/security/pam_slurm_adopt.so")
PAM_ACCOUNT_CHECK = """import ctypes, sys
pam, handle = ctypes.CDLL("libpam.so.0", ctypes.RTLD_GLOBAL), ctypes.c_void_p()
converse = ctypes.CFUNCTYPE(ctypes.c_int)(lambda: 19)
conversation = (ctypes.c_void_p * 2)(ctypes.cast(converse, ctypes.c_void_p))
pam.pam_start(b"sshd", sys.argv[1].encode(), conversation, ctypes.byref(handle))
print("refused" if pam.pam_acct_mgmt(handle, 0) else "admitted")"""


def describe_files(host: Host) -> str:
    """Return everything about the files that preparing a host may change."""
    return host.check("cat /etc/hosts; stat -c '%a %u' /etc/hosts; find /usr/local/bin /etc/systemd | sort")


def resolve(host: Host, name: str) -> set[str]:
    return {line.split()[0] for line in host.run(f"getent ahosts {name}").stdout.splitlines()}


def test_joined_hosts_have_commands_and_names_until_they_leave():
    with Network(has_slurm=False) as network:
        ctl, login, node1, node2 = (network.add(name) for name in ("ctl", "login", "node1", "box"))
        node2.check("mkdir -p /etc/systemd; printf '10.9.9.9 nas' >> /etc/hosts")
        node2.check("cp /etc/hosts /run/hosts; mount --bind /run/hosts /etc/hosts")
        before = {host: describe_files(host) for host in (ctl, node2)}
        commands = ctl.init()
        login.check("flurm join " + ctl.check("flurm nodes token create --role login").strip())
        node1.check(commands.node)
        output = node2.check(f"{commands.node} --name node2")
        for change in ("/usr/local/bin: added", "/etc/hosts", "RemoveIPC=no", "/etc/slurm/slurm.conf"):
            assert change in output

        addresses = {"ctl": ctl, "node1": node1, "node2": node2, "box": node2}
        for host in network.hosts:
            wait_until(lambda host=host: resolve(host, "node2"), TIMEOUT_S)
            assert {name: resolve(host, name) for name in addresses} == {n: {h.address} for n, h in addresses.items()}
            assert len(host.check(f"command -v {' '.join(CLIENT_COMMANDS)}", "alice").split()) == len(CLIENT_COMMANDS)
        login.check("PATH=/usr/bin /usr/local/bin/sbatch -W -N2 -o out --wrap 'srun hostname -i'", "alice")
        assert sorted(login.check("cat out", "alice").split()) == [node1.address, node2.address]

        node1.check("echo 127.0.1.1 node1 > /etc/hosts")  # As cloud-init does.
        wait_until(lambda: resolve(node1, "node1") == {node1.address}, TIMEOUT_S)

        node2.check("flurm leave")
        for host in (ctl, login, node1):
            wait_until(lambda host=host: not resolve(host, "node2"), TIMEOUT_S)
        ctl.check("flurm leave --force")
        assert {host: describe_files(host) for host in before} == before


def test_first_job_of_a_new_node_resolves_it_before_any_poll():
    with Network(has_slurm=False) as network:
        ctl, node1, node2 = (network.add(name) for name in ("ctl", "node1", "node2"))
        rare_polls = "import flurm.bridge.cluster_config as c; c.MIN_POLL_INTERVAL_S = 3600"
        commands = ctl.init()
        ctl.check("flurm stop")
        ctl.spawn(patched("flurm foreground", rare_polls), "/run/log")
        node1.check(commands.node)
        node2.check(commands.node)
        assert not resolve(node1, "node2")
        node1.check("sbatch -W -N2 -o out --wrap 'getent hosts node2'", "alice")
        assert node1.check("cat out", "alice").split() == [node2.address, "node2"]


def test_host_that_declines_the_changes_or_predates_them_stays_unchanged_until_it_adopts_them():
    with Network(has_slurm=False) as network:
        ctl, old, node = (network.add(name) for name in ("ctl", "old", "node1"))
        before = {host: describe_files(host) for host in (ctl, old)}
        commands = ctl.init("--no-host-changes")
        old.check(f"{commands.node} --no-host-changes; rm /var/lib/flurm/host-changes.*")  # 0.2.0 wrote no record.
        node.check(commands.node)
        ctl.init()
        old.check(commands.node)
        old.check("flurm srun -N2 true", "alice")
        assert {host: describe_files(host) for host in before} == before
        assert "`flurm prepare-host`" in old.run("flurm doctor").stdout
        assert "as root" in old.run("flurm prepare-host", "alice").stderr

        for host in before:
            host.check("flurm prepare-host")
            assert resolve(host, "node1") == {node.address}
            assert "prepare-host" not in host.run("flurm doctor").stdout
            host.check("srun -N2 true", "alice")
            host.check("flurm prepare-host --undo; flurm srun -N2 true")
        assert {host: describe_files(host) for host in before} == before


def test_failed_join_leaves_the_host_as_it_was():
    with Network(has_slurm=False) as network:
        ctl, node = network.add("ctl"), network.add("node1")
        before = describe_files(node)
        fail_once_named = (
            "import signal, flurm.cli.cluster.hosts.requests as r\n"
            "r.find_obstacle = lambda _: signal.raise_signal(15) if 'flurm' in open('/etc/hosts').read() else 'waiting'"
        )
        assert node.run(patched(ctl.init().node, fail_once_named)).exit != 0
        assert describe_files(node) == before
        assert node.check("find /var/lib/flurm -name 'host-*'") == ""


def test_commands_of_slurm_and_of_the_administrator_are_kept():
    with Network() as network:
        ctl = network.add("ctl")
        before = ctl.check("ls /usr/local/bin")
        JoinCommands.parse(ctl.check("flurm init"))
        assert ctl.check("ls /usr/local/bin") == before
    with Network(has_slurm=False) as network:
        ctl = network.add("ctl")
        ctl.check("echo mine > /usr/local/bin/sinfo; flurm init; echo mine > /usr/local/bin/srun")
        ctl.check("flurm prepare-host; flurm leave --force; test ! -e /usr/local/bin/sbatch")
        assert ctl.check("cat /usr/local/bin/{sinfo,srun}") == "mine\nmine\n"


@pytest.mark.parametrize("owner", ["alice", "root"])
def test_jobs_of_a_single_machine_find_the_commands_without_changes_to_the_host(owner):
    with Network(has_slurm=False) as network:
        host = network.add("laptop")
        before = describe_files(host)
        host.check("flurm start", owner)
        script = "srun scontrol show hostnames; env -u SLURM_CONF squeue -ho %i -j $SLURM_JOB_ID"
        for job, export in enumerate(("ALL", "NONE"), 1):
            host.check(
                f"flurm sbatch -W -o out --export={export} --wrap 'export SLURM_EXPORT_ENV=ALL; {script}'", "alice"
            )
            assert host.check("cat out", "alice") == f"laptop\n{job}\n"
        assert host.check("flurm srun -Q sbatch --parsable -H --wrap true", "alice") == "4\n"
        assert describe_files(host) == before


@pytest.mark.skipif(not PAM_MODULE.exists(), reason="needs libpam-slurm-adopt")
def test_pam_slurm_adopt_admits_only_users_with_a_job_on_a_joined_node():
    with Network() as network:
        ctl, node = network.add("ctl"), network.add("node1")
        commands = ctl.init()
        ctl.check("flurm config set PrologFlags=Contain; flurm config set MetricsType=metrics/openmetrics")
        node.check(f"{commands.node} --name other")
        node.check("echo account required pam_slurm_adopt.so action_adopt_failure=deny > /etc/pam.d/sshd")
        node.check("sbatch --wrap 'touch runs; sleep 600'; until [ -e runs ]; do sleep 0.1; done", "alice")
        check = f"python -c {shlex.quote(PAM_ACCOUNT_CHECK)}"
        assert node.check(f"{check} alice; {check} bob").split() == ["admitted", "refused"]


def test_commands_are_not_installed_from_a_directory_that_a_user_can_write():
    with Network(has_slurm=False) as network:
        ctl = network.add("ctl")
        ctl.check("mkdir /run/alice; chown alice /run/alice; ln -s $(dirname $(command -v flurm))/.. /run/alice/venv")
        output = ctl.check("/run/alice/venv/bin/python -m flurm.cli.main init 2>&1")
        assert "/run/alice belongs to user 1001" in output
        assert "python3.15 -m venv /opt/flurm" in output
        assert ctl.run("command -v srun").exit != 0
        assert resolve(ctl, "ctl") == {ctl.address}
