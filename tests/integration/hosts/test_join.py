"""`flurm join` and `flurm leave` for each role, their errors, and what the MUNGE key does not give access to."""

import gzip
import os
import re
import shlex
import time
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from flurm.controller.join import tokens
from tests.support.hosts.network import TIMEOUT_S, Host, JoinCommands, Network, needs_hosts, patched
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
STATE = "/var/lib/flurm"
FAKE_SYSTEMCTL = """#!/bin/bash
echo "$@" >> /run/systemctl.calls
if [ "$1 $2" = "enable --now" ]; then
    eval "setsid $(sed -n 's/^ExecStart=//p' /etc/systemd/system/$3)" > /run/journal 2>&1 &
fi
"""


@dataclass
class Site:
    network: Network
    controller: Host
    node: Host
    commands: JoinCommands

    def token(self, options: str = "") -> str:
        return self.controller.check(f"flurm nodes token create {options}").strip()

    def assert_not_joined(self, host: Host) -> None:
        assert host.run(f"find /etc/flurm /etc/slurm {STATE} ! -type d ! -name '.*' ! -path '*/left-*'").stdout == ""
        assert set(re.findall(r"flurm\.cli\.(\w+)", host.check("ps axww"))) <= {"warm"}  # It is a user's process.
        assert self.controller.check("sinfo -hNO nodeaddr").split() == [self.node.address]
        conf = self.controller.path(f"{STATE}/slurm.conf")
        wait_until(lambda: conf.read_text().count("SlurmctldHost") == 1, TIMEOUT_S)

    def assert_refused(self, host: Host, command: str, cause: str) -> None:
        result = host.run(command)
        assert result.exit == 1 and cause in result.stderr, result
        self.assert_not_joined(host)


@pytest.fixture(scope="module")
def site():
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        commands = controller.init("--cluster-name lab")
        node.check(commands.node)
        yield Site(network, controller, node, commands)


@pytest.fixture
def host(site):
    host = site.network.add(f"new{len(site.network.hosts)}")
    yield host
    host.power_off()


def test_bad_tokens_are_refused(site, host):
    expired, revoked = site.token("--ttl 1"), site.token()
    site.controller.check(f"flurm nodes token revoke {tokens.decode_unverified(revoked).id}")
    site.assert_refused(host, site.commands.node[:400], "invalid join token")
    site.assert_refused(host, f"flurm join {revoked}", "this token was revoked")
    wait_until(lambda: time.time() > tokens.decode_unverified(expired).expires_s + 1)
    site.assert_refused(host, f"flurm join {expired}", "expired")


@pytest.mark.parametrize(
    ("role", "rule", "cause"),
    [
        ("node", "dport 6815", "join_port"),
        ("node", "dport 6817", "10.0.0.1:6817 (slurmctld_port)"),
        ("node", "sport 6818", ":6818 (slurmd_port)"),
        ("controller", "sport 6816", ":6816 (raft_port)"),
    ],
)
def test_closed_port_is_named(site, host, role, rule, cause):
    host.check(f"ip rule add ipproto tcp {rule} prohibit")
    site.assert_refused(host, f"{getattr(site.commands, role)} --timeout 0.1", cause)


def test_skewed_clock_is_named(site, host):
    command = patched(site.commands.node, "import time; time.time = lambda real=time.time: real() + 600")
    site.assert_refused(host, command, "s ahead of the controller's")


def test_duplicate_names_are_refused(site, host):
    site.assert_refused(host, f"{site.commands.node} --name node1", "already has a node node1 at 10.0.0.2")
    site.assert_refused(host, f"{site.commands.controller} --name ctl1", "already has a controller ctl1")


def test_unit_that_was_installed_by_hand_is_kept(site, host):
    host.check("mkdir -p /run/systemd/system; echo mine > /etc/systemd/system/flurmd.service")
    site.assert_refused(host, site.commands.node, "flurmd.service was installed by hand")
    assert host.path("/etc/systemd/system/flurmd.service").read_text() == "mine\n"


def test_daemon_that_cannot_start_is_undone(site, host):
    host.check("mount -t tmpfs -o noexec,mode=755 tmpfs /var/spool")
    site.assert_refused(host, site.commands.node, "mounted noexec")


def test_unusable_munge_socket_is_named_before_the_token_is_used_and_when_joining_again(site, host):
    host.check("""mkdir -m 777 /run/open; printf '[flurm]\\nmunge_socket = "/run/open/munge"' > /run/flurm.toml""")
    command = f"flurm join --config /run/flurm.toml {site.token('--role login --uses 1')}"
    cause = "cannot serve the MUNGE socket /run/open/munge: directory /run/open is world-writable"
    site.assert_refused(host, command, cause)
    host.check(f"chmod 755 /run/open && {command}")
    assert cause in host.run(f"chmod 777 /run/open && {command}").stderr


def test_controller_that_is_interrupted_after_its_admission_is_removed(site, host):
    patch = "import signal, flurm.cli.cluster.hosts.requests as r; r.find_obstacle = lambda _: signal.raise_signal(15)"
    assert host.run(patched(site.commands.controller, patch)).exit == 130
    site.assert_not_joined(host)
    site.node.check("srun true", "alice")


def test_killed_join_is_completed_by_running_it_again_and_the_new_leader_enrols_and_leaves(site, host):
    patch = "import os, flurm.cli.cluster.hosts.service as s; s.Service.start = lambda _: os._exit(9)"
    assert host.run(patched(site.commands.controller, patch)).exit == 9
    host.check(site.commands.controller)
    host.check(f"flurm cluster transfer-leadership {host.name}")
    site.network.add("late").check(f"{site.commands.node}; flurm leave")  # This token lists only ctl1.
    host.check("flurm leave")
    site.assert_not_joined(host)


def test_joining_again_changes_nothing(site):
    before = site.node.check("pgrep -of 'flurm[.]cli'; cat /etc/flurm/flurm.toml")
    assert "node1 is already a compute node of cluster lab" in site.node.check(f"flurm join {site.token('--ttl 1')}")
    assert "has already joined cluster lab as node node1" in site.node.run(site.commands.controller).stderr
    assert site.node.check("pgrep -of 'flurm[.]cli'; cat /etc/flurm/flurm.toml") == before


def test_login_host_serves_all_users_from_an_enabled_unit(site, host):
    host.check("mkdir -p /run/systemd/system /run/bin")
    host.path("/run/bin/systemctl").write_text(FAKE_SYSTEMCTL)
    host.path("/run/bin/systemctl").chmod(0o755)
    host.check(f"umask 077; PATH=/run/bin:$PATH FLURM_JOIN_TOKEN={site.token('--role login')} flurm join")
    assert host.check("srun id -un; flurm srun id -un; sinfo -ho %N", "bob").split() == ["bob", "bob", "node1"]
    host.check("PATH=/run/bin:$PATH flurm leave")
    calls = host.check("grep able /run/systemctl.calls").splitlines()
    assert calls == ["enable --now flurmd.service", "disable --now flurmd.service"]
    assert not host.path("/etc/systemd/system/flurmd.service").exists()
    site.assert_not_joined(host)


def test_foreground_node_restarts_with_its_used_token_and_leaves_after_its_job(site, host):
    host.path("/run/token").write_text(site.token())
    command = "echo $$ > /run/pid; exec flurm join --foreground /run/token"
    container = host.spawn(command, "/run/log")
    wait_until(lambda: "Hardware" in host.run("sleep 0.3; cat /run/log").stdout, TIMEOUT_S)
    host.check(f"srun -w {host.name} true; kill $(cat /run/pid)")
    assert container.wait(TIMEOUT_S) == 0
    container = host.spawn(command, "/run/log2")
    host.check("until grep -qs 'registered with' /run/log2; do sleep 0.2; done")
    script = "touch runs; until [ -e go ]; do sleep 0.1; done"
    job = host.check(
        f"sbatch --parsable -w {host.name} --wrap '{script}'; until [ -e runs ]; do sleep 0.1; done", "bob"
    )
    leave = host.spawn("flurm leave", "/run/leave")
    host.check("until grep -qs draining /run/leave; do sleep 0.2; done; touch go", "bob")
    assert (leave.wait(TIMEOUT_S), container.wait(TIMEOUT_S)) == (0, 0)
    assert site.node.check(f"sacct -nXPo state -j {job}") == "COMPLETED\n"
    site.assert_not_joined(host)


def test_only_controller_does_not_leave(site):
    assert "this is the only controller" in site.controller.run("flurm leave").stderr


@pytest.mark.parametrize("command", ["flurm leave", "flurm init", "flurm nodes token create", f"cat {STATE}/*/ca.key"])
def test_ordinary_user_cannot_administer_a_controller(site, command):
    result = site.controller.run(command, "alice")
    assert (result.exit, result.stdout) == (1, "")


def test_munge_key_does_not_sign_a_controller_token(site, host):
    key = tokens.derive_signing_key(site.node.path(f"{STATE}/munge.key").read_bytes())
    claims = tokens.decode_unverified(site.commands.controller.split()[-1])
    site.assert_refused(host, f"flurm join {tokens.sign_token(key, claims, time.time())}", "not made with this cluster")
    as_node = replace(claims, id=claims.id.removeprefix("controller-"))
    site.assert_refused(host, f"flurm join {tokens.sign_token(key, as_node, time.time())}", "revoked")


@pytest.mark.parametrize(
    "command",
    [
        "flurm init",
        "flurm nodes token create --role controller",
        "flurm eval 1",
        "flurm backup create /run/backup",
        "flurm config set PrologSlurmctld /bin/true",
        "strigger --set --reconfig --program /bin/true",
        "srun -w ctl1 true",
    ],
)
def test_root_on_a_node_cannot_act_as_a_controller(site, command):
    assert site.node.run(command).exit not in (0, 2, 124, 127)


def test_console_is_not_served_over_tcp_even_to_root(site):
    script = """if True:
        import http.client, os
        connection = http.client.HTTPConnection("127.0.0.1", 9090)
        connection.request("POST", "/control/eval", '{"source": "1"}', {"X-SLURM-USER-TOKEN": os.environ["SLURM_JWT"]})
        print(connection.getresponse().status)
    """
    token = site.node.check("flurm scontrol token").strip()
    assert site.controller.check(f"{token} python -c {shlex.quote(script)}") in ("404\n", "405\n")


def test_ca_key_is_neither_sent_to_a_node_nor_in_a_backup(site, host):
    script = f"""if True:
        from flurm.controller.join import client, messages, tokens
        token = {site.token("--role login")!r}
        request = messages.JoinRequest(token, "ctl9", "a" * 20, messages.Step.ENROL, {host.address!r})
        print(client.call(tokens.decode_unverified(token), request, timeout_s=30).response.authority)
    """
    assert host.check(f"python -c {shlex.quote(script)}") == "{}\n"
    assert site.node.run(f"grep -r -D skip --exclude host.pem 'PRIVATE KEY' {STATE} /etc/flurm").exit == 1
    site.controller.check("flurm backup create /run/backup.tar.gz")
    assert b"PRIVATE KEY" not in gzip.decompress(site.controller.path("/run/backup.tar.gz").read_bytes())


def test_only_installed_trigger_programs_are_accepted(site):
    site.node.check("mkdir /etc/flurm/triggers; cp /bin/true /etc/flurm/triggers/notify")
    site.node.check("strigger --set --reconfig --program '/etc/flurm/triggers/notify admin'")
    assert site.node.run("strigger --set --reconfig --program /etc/flurm/triggers/../../../bin/true").exit == 1


def test_administrator_cannot_choose_where_a_controller_writes_archives(site):
    result = site.node.run("sacctmgr -i archive dump Directory=/run Jobs PurgeJobAfter=1")
    assert result.exit == 1 and "accounting_archive_dir" in result.stderr, result


def test_node_joins_the_partitions_that_its_file_names_and_its_architecture_is_a_feature():
    with Network() as network:
        controller, node1, node2 = (network.add(name) for name in ("ctl", "node1", "node2"))
        command = controller.init().node
        node1.check(command)
        controller.check("flurm config set partitions.gpu.nodes=node1")
        node2.check("mkdir /etc/flurm; echo \"flurm.slurmd.partitions = ['gpu', 'gpus']\" > /etc/flurm/flurm.toml")
        other_machine = "import os; real = os.uname(); os.uname = lambda: os.uname_result((*real[:4], 'riscv64'))"
        node2.check(f"mkdir /run/arch; echo {shlex.quote(other_machine)} > /run/arch/sitecustomize.py")
        output = node2.check(f"PYTHONPATH=/run/arch {command} 2>&1")
        assert re.findall("no partition [a-z]+", output) == ["no partition gpus"]
        assert controller.check("sinfo -hN -p gpu -o %N:%f").split() == [f"node1:{os.uname().machine}", "node2:riscv64"]
        for submit in ("sbatch --wrap", "flurm sbatch --wrap", "srun", "flurm srun", "flurm submit", "flurm run"):
            assert "or riscv64 nodes; choose with --constraint" in controller.check(f"{submit} true 2>&1", "alice")
        assert controller.check("srun -C riscv64 hostname 2>&1 | grep -v 'srun: job'", "alice") == "node2\n"


def test_node_joins_with_the_port_and_weight_of_its_own_file():
    with Network(has_slurm=False) as network:
        controller, node = network.add("ctl"), network.add("node1")
        node.check("mkdir /etc/flurm; echo 'flurm.slurmd = {slurmd_port = 7818, weight = 7}' > /etc/flurm/flurm.toml")
        node.check(f"ip rule add ipproto tcp sport 6818 prohibit; {controller.init().node}")
        assert controller.check("sinfo -hN -o %N:%w; srun hostname", "alice").split() == ["node1:7", "node1"]


def test_new_controller_is_warned_about_its_closed_gateway_port():
    with Network() as network:
        controller, second = network.add("ctl1"), network.add("ctl2")
        command = controller.init().controller
        assert "gateway_port" not in second.check(f"{command} 2>&1; flurm leave")
        second.check("ip rule add ipproto tcp sport 6814 prohibit")
        assert f"the controller cannot connect to {second.address}:6814 (gateway_port)" in second.check(
            f"{command} 2>&1"
        )
