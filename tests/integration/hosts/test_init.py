"""`flurm init` on a host that already has a cluster, in containers, without root and after an upgrade."""

import re
import shlex

import pytest

from flurm.controller.join.tokens import decode_unverified
from tests.support.hosts.network import TIMEOUT_S, JoinCommands, Network, needs_hosts, patched
from tests.support.upgrade.releases import RELEASE_0_5_0, SECOND_RELEASE, pythonpath_prefix, unpack_release
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
OLD_CONFIG = '[flurm]\ncluster_name = "lab"\nslurmctld_host = "10.0.0.1"\njoin_port = 7815\nmax_array_size = 77\n'


def test_single_machine_is_converted_with_its_jobs_and_history():
    with Network() as network:
        first, node, second = network.add("first"), network.add("node1"), network.add("second")
        first.check("flurm start")
        script = "touch runs; until [ -e go ]; do sleep 0.1; done; srun true"
        first.check(f"srun true; sbatch --wrap '{script}'; sbatch -H --wrap true", "alice")
        first.check("until [ -e runs ]; do sleep 0.1; done", "alice")
        assert "other hosts cannot connect to first" in first.run("flurm init --advertise first").stderr

        occupy = "import os, socket; s = socket.create_server(('10.0.0.1', 6816)); os.system('flurm init')"
        assert "cannot listen on port 6816" in first.run(f'python -c "{occupy}"').stderr
        assert not first.path("/etc/flurm/flurm.toml").exists()
        assert first.check("squeue -ho %T -S i").split() == ["RUNNING", "PENDING"]

        output = first.check("flurm init 2>&1")
        assert "this controller also runs jobs" in output
        node.check(JoinCommands.parse(output).node)
        second.check(JoinCommands.parse(output).controller)
        second.check("flurm cluster transfer-leadership second")
        assert node.check("squeue -ho %T -S i").split() == ["RUNNING", "PENDING"]
        node.check("touch go; scontrol release 3; flurm wait 2 3; srun -N2 true", "alice")

        first.check("flurm leave --node-only")
        assert node.check("scontrol reconfigure; sinfo -ho %N") == "node1\n"
        assert ":6818" not in first.check("ss -ltn")
        first.check("flurm leave")
        assert second.check("sacct -nXPo state", "alice").split() == ["COMPLETED"] * 4


def test_first_host_can_also_be_a_compute_node():
    with Network(has_slurm=False) as network:
        first, node = network.add("first"), network.add("node1")
        assert "`flurm leave --force; flurm init --with-node`" in first.check("flurm init")
        assert "start over" not in first.check("flurm init")
        assert "only for a new cluster" in first.run("flurm init --with-node").stderr
        output = first.check("flurm leave --force; flurm init --with-node 2>&1")
        assert "this controller also runs jobs" in output
        node.check(JoinCommands.parse(output).node)
        first.check("flurm init --with-node; flurm quota set --per-user cpus=100")
        assert sorted(node.check("srun -N2 hostname", "alice").split()) == ["first", "node1"]


def test_containers_join_at_once_and_restart_with_a_revoked_token():
    with Network() as network:
        first, *others = (network.add(name) for name in ("ctl1", "ctl2", "ctl3"))
        clones = network.add("clone"), network.add("clone")
        start = "FLURM_CONF=/var/lib/flurm/flurm.toml exec {} --foreground".format
        await_log = "until grep -qsE '{}|^Error' /run/log; do sleep 0.2; done; ! grep ^Error /run/log".format
        first.spawn(start("flurm init"), "/run/log")
        first.check(await_log("one hour"))
        commands = JoinCommands.parse(first.check("cat /run/log"))
        for host in others:
            host.spawn(start(commands.controller), "/run/log")
        joins = [host.spawn(commands.node, "/run/log") for host in clones]
        assert sorted(join.wait(TIMEOUT_S) for join in joins) == [0, 1]
        assert "duplicate name" in "".join(host.check("cat /run/log") for host in clones)
        for host in others:
            host.check(await_log("^Controllers"))

        first.check(f"flurm nodes token revoke {decode_unverified(commands.controller.split()[-1]).id}")
        for host in (first, *others):
            host.power_off()
        for host, command in ((first, "flurm init"), (others[0], commands.controller)):
            host.boot()
            host.spawn(start(command), "/run/log")
        for host in (first, others[0]):
            host.check(await_log("accepting client requests"))
            assert host.check("flurm srun hostname", "alice") == "clone\n"
            assert not re.search("eyJ|^Warning", host.check("cat /run/log"), re.M)


def test_ordinary_user_builds_a_personal_cluster():
    with Network() as network:
        first, node = network.add("first"), network.add("node1")
        setup = "export XDG_STATE_HOME=~/$HOSTNAME FLURM_CONF=~/$HOSTNAME.toml"
        first.check("XDG_STATE_HOME=~/first flurm start", "alice")
        commands = JoinCommands.parse(first.check(f"{setup}; flurm init", "alice"))
        node.check(f"{setup}; {commands.node}", "alice")
        assert node.check(f"{setup}; flurm srun -N2 id -un", "alice").split() == ["alice"] * 2


def test_configuration_and_tokens_of_an_earlier_release_keep_working(tmp_path):
    old, previous = (
        f"{shlex.join(pythonpath_prefix(unpack_release(tmp_path / commit, commit)))} python -m"
        for commit in (SECOND_RELEASE, RELEASE_0_5_0)
    )
    with Network(tmp_path) as network:
        head, *nodes = (network.add(name) for name in ("head", "n1", "n2", "n3", "n4", "n5", "n6"))
        head.check(f"mkdir /etc/flurm; echo '{OLD_CONFIG}' > /etc/flurm/flurm.toml; {old} flurm.cli.main start")
        token = head.check(f"{old} flurm.cli.main nodes token create --uses 5").strip()

        head.check(f"{old} flurm.cli.main stop; flurm start")
        nodes[0].check(f"flurmd --token {token}")
        assert "flurmd --token" in nodes[1].run(f"flurm join {token}").stderr
        nodes[1].check(f"flurmd --token {token}")
        nodes[2].check(f"{previous} flurm.cli.flurmd --token {token}")

        head.check("ip address add 10.0.1.1/24 dev eth0")  # The configured address must be preferred.
        commands = head.init()
        nodes[3].check(f"{previous} flurm.cli.flurmd --token {commands.node.split()[-1]}")
        nodes[4].check(f"{previous} flurm.cli.flurmd --token {token}")
        nodes[5].check(f"flurm join {token}")
        network.add("second").check(commands.controller)
        assert head.check("cat /etc/flurm/flurm.toml.before-init") == OLD_CONFIG + "\n"
        head.check("until [ $(sinfo -hN -t idle | wc -l) = 7 ]; do sleep 0.2; done")
        assert sorted(head.check("srun --chdir /tmp -N7 hostname").split()) == [host.name for host in (head, *nodes)]
        assert "max_array_size = 77" in head.check("flurm config show")


def test_interrupted_conversion_keeps_the_running_job():
    with Network() as network:
        first = network.add("first")
        first.check("flurm start; flurm config set kill_wait=7")
        script = "touch runs; until [ -e go ]; do sleep 0.1; done"
        first.check(f"sbatch --no-requeue --wrap '{script}'; until [ -e runs ]; do sleep 0.1; done", "alice")
        kill = "import os, flurm.app.managed_host as m; m.write_atomically = lambda *_: os.kill(os.getpid(), 9)"
        assert first.run(patched("flurm init", kill)).exit != 0
        interrupt = (
            "import signal, flurm.cli.cluster.hosts.requests as r; find = r.find_controller_obstacle\n"
            "r.find_controller_obstacle = lambda *args, **kwargs: find(*args, **kwargs) or signal.raise_signal(15)"
        )
        assert "already been converted" in first.run(patched("flurm init", interrupt)).stderr
        assert "this controller also runs jobs" in first.check("flurm init 2>&1")
        first.check("touch go; flurm wait 1", "alice")
        assert "from before `flurm init`" in first.run("flurm config rollback").stderr
        assert "kill_wait = 7" in first.check("flurm config show")


def test_new_cluster_leaves_the_other_clusters_of_its_host_alone():
    with Network() as network:
        first = network.add("first")
        first.check("flurm start; flurm sbatch -H -J mine --wrap true; touch own.toml", "alice")
        for command in ("init", "leave --force"):
            assert "as that user" in first.run(f"flurm {command} --config /mnt/alice/own.toml").stderr
        first.check("mkdir /etc/{munge,slurm} /{run,var/log,var/lib}/munge; echo ClusterName=x > /etc/slurm/slurm.conf")
        first.check("umask 077; head -c 64 /dev/urandom > /etc/munge/munge.key; munged --force")

        output = first.check("flurm init 2>&1")
        assert first.run("cmp /etc/munge/munge.key /var/lib/flurm/munge.key").exit == 1
        personal = re.search("the cluster in '(.*)' was not converted", output)[1]
        assert first.check(f"FLURM_CONF={personal}/slurm.conf flurm squeue -ho %j", "alice") == "mine\n"
        first.check(re.search("`(ln .*)`", output)[1])
        assert first.check("cat /etc/slurm/slurm.conf~") == "ClusterName=x\n"
        assert first.check("squeue -h; sacct -n", "bob") == ""
