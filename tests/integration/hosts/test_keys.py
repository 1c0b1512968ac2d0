"""Replacing the keys of a joined cluster, and controllers that were removed or have a new address."""

import pytest

from tests.support.hosts.network import JoinCommands, Network, needs_hosts, patched
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]

STATE = "/var/lib/flurm"
LONG_STEP = "srun sh -c 'touch runs; until [ -e ends ]; do sleep 0.2; done'; srun echo second step"


def wait_for(host, condition, user="root"):
    host.check(f"until {condition}; do sleep 0.2; done", user)


def digest(host, name="munge.key"):
    return host.check(f"sha256sum < {STATE}/{name}")


def test_rotation_keeps_jobs_running_and_shuts_out_the_old_keys():
    with Network() as network:
        controller, node, lost, offline = map(network.add, ("ctl1", "node1", "lost", "offline"))
        commands = controller.init()
        controller.check("flurm config set slurm.ScronParameters=enable")
        for host in (node, lost, offline):
            host.check(commands.node)
        offline.power_off()
        node.check(f'sbatch -w node1 -o job.out --wrap "{LONG_STEP}"', "alice")
        wait_for(node, "[ -e runs ]", "alice")
        lost.check("sbatch -J planted --begin now+1hour --wrap true; echo '0 0 1 1 * true' | flurm scrontab -")
        token = lost.check("scontrol token lifespan=infinite").strip()
        as_root = f"env {token} flurm scontrol setdebug info"
        node.check(as_root, "bob")
        old = digest(lost)
        assert (
            node.run("flurm cluster rotate-keys -y").exit and controller.run("flurm cluster rotate-keys -y", "bob").exit
        )
        assert "no host named typo" in controller.run("flurm cluster rotate-keys -y --exclude typo").stderr
        declined = controller.run("echo n | flurm cluster rotate-keys")
        assert declined.exit and "laptop" not in declined.stdout
        controller.check("flurm remote enable")
        assert "must run `flurm login --laptop` again" in controller.run("echo n | flurm cluster rotate-keys").stdout

        output = controller.check("flurm cluster rotate-keys -y --exclude lost")

        assert digest(controller) == digest(node) != old == digest(lost)
        assert "planted" in output and "crontab" in output
        assert "offline" in output.partition("were offline")[2] and "flurm join" in output
        assert controller.check("squeue -h -u root -o %r") == "JobHeldAdmin\n" * 2
        assert node.run(as_root, "bob").exit and lost.run("flurm scontrol token").exit
        assert lost.run(commands.node).exit and digest(lost) == old
        node.check("touch ends", "alice")
        wait_for(controller, "! squeue -h -u alice | grep .")
        assert node.check("cat job.out; scontrol show job 1 | grep -o 'JobState=[A-Z]*'", "alice").split() == [
            "second", "step", "JobState=COMPLETED"
        ]  # fmt: skip
        assert "rotate keys" in controller.check("flurm audit")

        offline.boot()
        offline.check("flurmd")
        wait_for(offline, "grep -q 'was offline or excluded' /var/log/flurm/flurmd.log")
        assert digest(offline) == old
        assert "run `flurm join` here with a new token" in offline.run("flurm status").stdout
        offline.check(controller.init().node)
        assert offline.check("srun -w offline hostname", "alice") == "offline\n"


def test_ca_is_replaced_and_a_host_without_a_credential_enrols():
    with Network() as network:
        first, second, node = map(network.add, ("ctl1", "ctl2", "node1"))
        first.check("mkdir /etc/flurm; echo secret-of-the-site-secret-of-the-site > /etc/flurm/jwt.key")
        first.check("""printf '[flurm]\\nauth_alt_types = ["jwt"]\\njwt_key = "jwt.key"\\n' > /etc/flurm/flurm.toml""")
        commands = first.init()
        second.check(commands.controller)
        # This is how a node joins a cluster that runs 0.2.0.
        node.check(
            patched(
                commands.node, "import flurm.cli.cluster.hosts.joining as j; j.Join._offer_credential = lambda *_: None"
            )
        )
        assert "will be cut off: node1" in first.run("echo n | flurm cluster rotate-keys").stdout
        assert "new credential" in node.check(commands.node)
        old_ca, token = digest(first, "*/ca.key"), first.check("scontrol token").strip()

        assert "were offline" not in second.check("flurm cluster rotate-keys -y --ca")

        assert digest(first, "*/ca.key") == digest(second, "*/ca.key") != old_ca
        assert first.check("sha256sum < /etc/flurm/jwt.key") == digest(second, "jwt_hs256.key")
        assert node.run(f"env {token} flurm scontrol setdebug info", "bob").exit
        first.check("flurm stop; flurm start")
        assert node.check("srun hostname", "alice") == "node1\n"
        assert "were offline" not in first.check("flurm cluster rotate-keys -y")
        assert digest(first) == digest(second) == digest(node)


def test_removed_controller_needs_a_token_with_a_use_left():
    with Network() as network:
        first, second = network.add("ctl1"), network.add("ctl2")
        first.init()
        spent, fresh = (first.check("flurm nodes token create --role controller").strip() for _ in range(2))
        second.check(f"flurm join {spent}")
        first.check("flurm cluster remove ctl2")
        second.check("flurm stop")
        assert "with a new token" in second.run(f"flurm join {spent}").stderr
        assert "ctl2" not in first.check("flurm cluster status")
        second.check(f"flurm join {fresh}")
        wait_for(first, "[ $(flurm audit | grep -c AdmitController) = 2 ]")


def change_address(host, address):
    host.check(f"flurm stop; ip address flush dev eth0; ip address add {address}/24 dev eth0")
    assert "flurm init --advertise" in host.run("flurm start").stderr
    return host.init(f"--advertise {address}")


def test_only_controller_continues_under_a_new_address():
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        controller.check("flurm start")
        node.check(controller.init().node)
        node.check(change_address(controller, "10.0.0.77").node)
        assert sorted(node.check("srun -N2 hostname", "alice").split()) == ["ctl1", "node1"]


def test_one_of_two_controllers_continues_under_a_new_address():
    with Network() as network:
        first, second, node = map(network.add, ("ctl1", "ctl2", "node1"))
        commands = first.init()
        second.check(commands.controller)
        node.check(commands.node)
        change_address(second, "10.0.0.77")
        first.check("flurm stop; flurm start")
        assert "10.0.0.77" in first.check("flurm cluster status")
        wait_for(node, f"grep -q 10.0.0.77 {STATE}/cluster.json")
        assert node.check("srun hostname", "alice") == "node1\n"


def test_srun_of_a_personal_cluster_outlives_the_key_that_it_has_read():
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        for host in (controller, node):
            host.check("install -d -o alice /var/lib/alice")
        own = "export FLURM_CONF=/var/lib/alice/flurm.toml XDG_STATE_HOME=/var/lib/alice;"
        node.check(own + JoinCommands.parse(controller.check(f"{own} flurm init", "alice")).node, "alice")
        controller.check(
            f"{own} flurm srun sh -c 'touch runs; until [ -e ends ]; do sleep 0.2; done' & "
            "until [ -e runs ]; do sleep 0.2; done; flurm cluster rotate-keys -y; touch ends; wait $!",
            "alice",
        )
