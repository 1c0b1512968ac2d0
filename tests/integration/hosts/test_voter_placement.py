"""Labs in which every machine runs jobs, and the voters place themselves."""

import json
import re
import shlex
import time

import pytest

from tests.support.hosts.machines import Machines
from tests.support.hosts.network import TIMEOUT_S, Host, JoinCommands, Network, needs_hosts, patched
from tests.support.upgrade.releases import RELEASE_0_3_0, pythonpath_prefix, unpack_release
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]
WAITS = "touch runs; until [ -e go ]; do sleep 0.1; done"
FAILOVER_S = 5
PROJECT = "mkdir -p project; cd project; echo 'echo from the snapshot' > job.sh"


@pytest.fixture
def network():
    with Network(has_slurm=False) as network:
        yield network


def hosts_of_a_job(host: Host, count: int) -> list[str]:
    return sorted(host.check(f"flurm srun -N{count} hostname", "alice").split())


def start_waiting_job(host: Host) -> str:
    job_id = host.check(f"flurm sbatch --parsable -w {host.name} --no-requeue --wrap '{WAITS}'", "alice").strip()
    host.check("until [ -e runs ]; do sleep 0.1; done", "alice")
    return job_id


def test_voters_follow_the_number_of_machines_and_keep_jobs_history_and_code(network):
    lab = Machines(network, "one")
    lab["one"].check("flurm srun -J first true", "alice")
    held = lab["one"].check(f"{PROJECT}; flurm submit --parsable --hold --sync sh job.sh", "alice").strip()
    assert "no machine may fail: one is the only controller" in lab.add("two")
    assert not lab.runs_controller("two")
    running = start_waiting_job(lab["two"])
    commands = lab["two"].spawn("until [ -e go ]; do flurm squeue; sleep 0.3; done", "commands.log", "alice")

    assert "1 machine may fail: 3 of 3" in lab.add("three")
    for host in lab:
        for user in ("root", "alice"):
            assert re.search("^failover +1 machine may fail", host.check("flurm status", user), re.M)
    assert hosts_of_a_job(lab["three"], 3) == ["one", "three", "two"]

    lab["one"].check("flurm leave")
    (voter,) = lab.tolerance("two")["voters"]
    (spare,) = {"two", "three"} - {voter}
    wait_until(lambda: not lab.runs_controller(spare), TIMEOUT_S)
    lab["two"].check(f"touch go; flurm wait {running}", "alice")
    assert commands.wait(TIMEOUT_S) == 0, lab["two"].check("tail commands.log", "alice")

    queue = "flurm sbatch -J queued --exclusive --no-requeue --array 1-100 --wrap 'sleep 2'"
    lab[voter].check(queue, "alice")
    lab[voter].check("flurm leave")
    lab.wait_for_voters(spare, spare)
    wait_until(lambda: "spares" not in lab[spare].check("flurm cluster status"), TIMEOUT_S)
    states = lab[spare].check("flurm sacct -nXP --name queued -o state; flurm scancel --name queued", "alice")
    assert set(states.split()) <= {"COMPLETED", "RUNNING", "PENDING"}
    assert lab[spare].check("flurm sinfo -ho %N") == f"{spare}\n"
    assert lab[spare].check("flurm sacct -nXP -j 1 -o jobname,state", "alice") == "first|COMPLETED\n"
    output = lab[spare].check(f"flurm scontrol release {held}; flurm wait {held}; flurm logs {held}", "alice")
    assert "from the snapshot" in output
    assert "the cluster would end with it" in lab[spare].run("flurm leave").stderr
    assert hosts_of_a_job(lab[spare], 1) == [spare]


def test_destroyed_voter_is_replaced_and_returns_as_a_node(network):
    lab = Machines(network, "one", "two", "three", "four")
    assert not lab.runs_controller("four")
    lab["four"].check("flurm config set voter_timeout=10; flurm cluster rotate-keys --ca --yes")
    held = lab["four"].check(f"{PROJECT}; flurm submit --parsable --hold --sync -w four sh job.sh", "alice").strip()

    lab["one"].power_off()
    lab.wait_for_voters("four", "two", "three", "four")
    lab["four"].check("flurm config set voter_timeout=600")
    lab["two"].power_off()
    output = lab["four"].check(f"flurm scontrol release {held}; flurm wait {held}; flurm logs {held}", "alice")
    assert "from the snapshot" in output
    wait_until(lambda: "no machine may fail: 2 of 3" in lab["three"].run("flurm status").stdout, TIMEOUT_S)

    lab.boot("one")
    wait_until(lambda: not lab.runs_controller("one"), TIMEOUT_S)
    assert "spares: one" in wait_until(lambda: lab["one"].run("flurm cluster status").stdout, TIMEOUT_S)
    assert lab["one"].check("flurm srun -w one hostname", "alice") == "one\n"

    assert "two was removed" in lab["one"].check("flurm cluster remove two")
    lab.wait_for_voters("one", "one", "three", "four")

    lab["one"].check("flurm cluster rotate-keys --ca --yes")
    lab.boot("two")
    assert "present keys" in lab["two"].check(lab["one"].init().node)
    assert "spares: two" in lab["two"].check("flurm cluster status")


def test_spare_is_administered_and_restarted_like_any_host(network):
    lab = Machines(network, "one", "two")
    spare = lab["two"]
    assert "and a controller when one is needed" in spare.check("flurm status")
    assert "spares: two" in spare.check("flurm cluster status")
    assert "Saved revision" in spare.check("flurm config set kill_wait=7")
    assert "requires root" in spare.run("flurm config set kill_wait=8", "alice").stderr
    assert "run it on one of: one" in spare.run("flurm cluster force-election").stderr
    assert "run this on one of: one" in spare.run("flurm backup create backup.tar.gz").stderr
    assert "https://10.0.0.1:" in spare.check("flurm doctor; flurm remote enable")
    assert all(
        re.search(r"MemSpecLimit=[1-9]", spare.check(f"flurm scontrol show node {name}")) for name in ("one", "two")
    )

    spare.check("flurm stop")
    assert spare.run("pgrep -f 'flurm[.]cli[.]flurmd'").exit == 1
    spare.power_off()
    lab.boot("two")
    assert "already" in spare.check(lab.join)
    assert hosts_of_a_job(spare, 2) == ["one", "two"]
    assert not lab.runs_controller("two")

    lab["one"].check("flurm cluster remove two")
    wait_until(lambda: "this host was removed" in spare.run("flurm nodes token list").stderr, TIMEOUT_S)
    spare.check(JoinCommands.parse(lab["one"].check("flurm init")).node)
    spare.check("flurm init; flurm leave")
    assert lab["one"].check("flurm sinfo -ho %N") == "one\n"
    assert "pem" not in spare.check("ls -R /var/lib/flurm")


def test_plain_node_becomes_a_voter_only_with_a_new_token(network):
    lab = Machines(network, "one", "two")
    node = network.add("three")
    plain = f"flurm join {lab['one'].check('flurm nodes token create --uses 5').strip()}"
    claim_role = "import flurm.controller.join.tokens as t; t.role_of = lambda _: 'auto'"
    assert node.run(patched(plain, claim_role)).exit == 1
    node.check(plain)
    assert not node.path("/var/lib/flurm/tls/ca.key").exists()
    assert "three" in node.check("flurm nodes list; flurm plan")
    assert "not a controller" in node.run("flurm config set kill_wait=7").stderr
    assert lab.tolerance("one")["voters"] == ["one"]

    job_id = start_waiting_job(node)
    assert "1 machine may fail" in node.check(lab.join)
    assert node.path("/var/lib/flurm/tls/ca.key").exists()
    node.check(f"touch go; flurm wait {job_id}", "alice")


def test_host_whose_controller_cannot_start_stays_a_node(network):
    lab = Machines(network, "one", "two")
    occupy = "import socket, time; s = socket.create_server(('10.0.0.2', 6816)); time.sleep(999)"
    lab["two"].spawn(f'python -c "{occupy}"', "/run/occupy.log")
    network.add("three").spawn(lab.join, "/run/join.log")
    lab["two"].check("until grep -qs 'continuing as a compute node' /var/log/flurm/flurm.log; do sleep 0.2; done")
    assert hosts_of_a_job(lab["one"], 3) == ["one", "three", "two"]
    assert lab.tolerance("one")["voters"] == ["one"]


def test_restored_backup_gets_its_voters_back(network):
    lab = Machines(network, "one", "two", "three")
    job_id = lab["one"].check("flurm sbatch --parsable --hold --wrap true", "alice").strip()
    lab["two"].check("flurm backup create /run/backup.tar.gz")
    for host in lab:
        host.check("flurm stop")
    lab["two"].check("flurm backup restore --force /run/backup.tar.gz; flurm start")
    for name in ("one", "three"):
        lab[name].check("cd /var/lib/flurm; rm -r raft snapshots blobs; flurm start")
    lab.wait_for_voters("one", "one", "two", "three")
    lab["two"].power_off()
    assert lab["one"].check("flurm squeue -ho %i") == f"{job_id}\n"


def test_cluster_of_0_3_0_grows_after_its_upgrade(tmp_path):
    old = f"{shlex.join(pythonpath_prefix(unpack_release(tmp_path / 'old', RELEASE_0_3_0)))} python -m flurm.cli.main"
    with Network(tmp_path, has_slurm=False) as network:
        one, two, three = map(network.add, ("one", "two", "three"))
        old_join = JoinCommands.parse(one.check(f"{old} init --with-node")).node
        two.check(f"{old} {old_join.removeprefix('flurm ')}")
        one.check(f"{old} stop; flurm start")
        two.check("flurmd --replace")
        join = one.init().node
        assert "needs the cluster's release" in three.run(f"{old} {join.removeprefix('flurm ')}").stderr
        assert "no machine may fail" in three.check(join)
        assert "1 machine may fail" in two.check(join)
        assert hosts_of_a_job(three, 3) == ["one", "three", "two"]


def test_each_machine_loses_power_while_every_core_is_busy(network):
    lab = Machines(network, "one", "two", "three")
    nice = "ps -o ni= -p $(pgrep -of 'flurm[.]cli[.]{}')".format
    assert lab["two"].check(f"{nice('main foreground')}; {nice('flurmd')}").split() == ["-10", "0"]
    acknowledged = []
    for victim in lab:
        survivors = [host for host in lab if host is not victim]
        for host in lab:
            spin = "for _ in $(seq $(nproc)); do while :; do :; done & done; touch busy; wait"
            host.check(f"rm -f busy; flurm sbatch -J busy -w {host.name} --exclusive --wrap '{spin}'", "bob")
            host.check("until [ -e busy ]; do sleep 0.1; done", "bob")
        victim.check(f"flurm cluster transfer-leadership {victim.name}")
        acknowledged.append(victim.check("flurm sbatch --parsable -J kept --wrap true", "alice").strip())

        victim.power_off()
        started_s = time.monotonic()
        for host in survivors:
            acknowledged.append(host.check("flurm sbatch --parsable -J kept --wrap true", "alice").strip())
            assert time.monotonic() - started_s < FAILOVER_S

        survivors[0].check("flurm scancel --name busy", "bob")
        lab.boot(victim.name)
        lab.wait_for_voters(victim.name, "one", "two", "three")
        survivors[0].check(f"flurm wait {' '.join(acknowledged)}", "alice")
    assert len(set(acknowledged)) == 9


def test_busy_jobs_cause_no_election_in_five_minutes(network):
    lab = Machines(network, "one", "two", "three")

    def terms():
        return [json.loads(host.check("flurm cluster status --json"))["term"] for host in lab]

    before = terms()
    spin = "for _ in $(seq $(nproc)); do timeout 300 sh -c 'while :; do :; done' & done; wait"
    lab["one"].path("/mnt/bob/spin.sh").write_text(f"#!/bin/sh\n{spin}\n")
    jobs = lab["one"].spawn("flurm sbatch --wait --array 1-3 --exclusive spin.sh", "spin.log", "bob")
    lab["one"].check("until [ $(flurm squeue -ht running | wc -l) = 3 ]; do sleep 0.5; done")

    assert jobs.wait(600) == 0 and terms() == before
