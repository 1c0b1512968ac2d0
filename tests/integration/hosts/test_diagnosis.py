"""`flurm status` and `flurm doctor` know each host's role, and give advice that fits it."""

import json

import pytest

from tests.support.hosts.network import Host, Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
STOP_FLURMD = "f=$(find /var/{lib,spool} -name flurmd.pid); kill $(cat $f); while [ -s $f ]; do sleep 0.1; done"


@pytest.fixture
def network():
    with Network() as network:
        yield network


def assert_both_say(host: Host, *texts: str, status: int = 0, users: tuple[str, ...] = ("root", "alice")) -> None:
    for user in users:
        for command in ("flurm status", "flurm doctor"):
            result = host.run(f"COLUMNS=999 {command} 2>&1", user)
            print(f"{user}@{host.name}: {command}\n{result.stdout}")
            assert result.exit == status and all(text in result.stdout for text in texts)
            assert host.name.startswith("ctl") or "flurm start" not in result.stdout


def test_joined_hosts(network):
    ctl1, ctl2, node, login = map(network.add, ("ctl1", "ctl2", "node1", "login1"))
    commands = ctl1.init()
    ctl2.check(commands.controller)
    node.check(commands.node)
    login.check(f"flurm join {ctl1.check('flurm nodes token create --role login')}")
    for host, role in ((ctl2, " controller\n"), (node, " compute node node1\n"), (login, " login host\n")):
        assert_both_say(host, role, "two controllers tolerate no failure", "revision 1")
    assert node.check("flurm status", "alice").count("warning") == 1
    assert json.loads(node.check("flurm status --json"))["host_role"] == "node"
    assert "Run this command on a controller" in node.run("flurm cluster status").stderr

    node.check(STOP_FLURMD)
    ctl1.check("flurm config set max_array_size=77")
    assert_both_say(node, "revision 1, but the cluster has 2", "start it with `flurmd`", status=1, users=("root",))
    assert_both_say(node, "ask an administrator to start it with `flurmd`", status=1, users=("alice",))

    ctl2.check("flurm stop; flurm cert renew --ca /var/lib/flurm/tls --days 2")
    report = ctl2.run("flurm doctor").stdout
    assert "cert.pem expires in 2 days" in report and "renews it by itself" in report
    assert_both_say(ctl2, "`flurm start`", status=1)
    ctl1.check("flurm stop")
    assert_both_say(login, "no controller answers at 10.0.0.1:6817", status=1)


def test_node_with_only_a_token(network):
    ctl, node = map(network.add, ("ctl", "node1"))
    ctl.check("flurm start")
    assert "flurm init" in ctl.run("flurm nodes token create").stderr
    ctl.check("flurm stop; mkdir /etc/flurm; printf '[flurm]\njoin_port = 6815\n' > /etc/flurm/flurm.toml; flurm start")
    assert "only on this host" in ctl.run("flurm nodes token create").stderr
    ctl.check("""flurm stop; echo 'slurmctld_host = "10.0.0.1"' >> /etc/flurm/flurm.toml; flurm start""")
    assert "flurm init" in node.run(f"flurmd -N guest --token {ctl.check('flurm nodes token create')}").stderr
    ctl.check("until flurm sinfo -hN -t idle | grep -q guest; do sleep 0.5; done")
    ctl.run("sbatch -W -w guest -o out --wrap 'srun hostname; flurm srun hostname'", "alice")
    assert ctl.check("cat out", "alice") == "node1\nnode1\n"
    assert_both_say(node, "compute node guest", "HealthCheckProgram", "flurm init")

    node.check("rm /var/lib/flurm/{slurm.conf,token-node.json}")  # Earlier releases leave only the key.
    assert_both_say(node, "compute node", "flurm init", status=1)

    join = ctl.init().node
    node.check(STOP_FLURMD)
    ctl.check("flurm scontrol delete nodename=guest")
    node.check(f"{join} --name guest")
    assert "warning" not in node.check("flurm status")


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("flurm/flurm.toml", '[flurm]\nslurmctld_host = "10.0.0.1"\nnodes = [{name = "node1", cpus = 1}]'),
        ("slurm/slurm.conf", "ClusterName=lab\nSlurmctldHost=ctl(10.0.0.1)\nNodeName=node1"),
    ],
    ids=["flurm.toml", "slurm.conf"],
)
def test_hosts_with_copies_of_one_file(network, path, text):
    for name, role in (("ctl", "controller"), ("node1", "compute node node1"), ("login1", "login host")):
        host = network.add(name)
        host.check(f"mkdir $(dirname /etc/{path}); echo '{text}' > /etc/{path}")
        for user in ("root", "alice"):
            report = host.run("flurm doctor", user).stdout + host.run("flurm status 2>&1", user).stdout
            assert f"role     {role}\n" in report and (name == "ctl" or "flurm start" not in report), report
