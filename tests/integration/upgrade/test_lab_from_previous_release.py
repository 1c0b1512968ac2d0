"""A loaded cluster of the real release 0.5.0 or 0.3.0 is upgraded as the manual says, and its features keep working."""

import contextlib
import json
import re
import sys

import pytest

import flurm
from flurm.core.versions import NEWEST_VERSION
from tests.support.controller import notification_services
from tests.support.hosts.capture import capturing
from tests.support.hosts.gpus import WITH_LIBRARIES
from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.transcripts import ROOT
from tests.support.upgrade.released_lab import Installations, ReleasedLab
from tests.support.upgrade.releases import RELEASE_0_3_0, RELEASE_0_5_0
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(3600)]

ADMINISTRATION = """
flurm config set kill_wait=17 min_job_age=7200 PriorityWeightQOS=1000 default_time_limit=90
flurm config set AccountingStorageEnforce=associations,limits,qos
flurm sacctmgr -i add qos short maxwall=30 priority=5
flurm sacctmgr -i add account physics fairshare=7 grptres=gres/gpu=3
flurm sacctmgr -i add user alice account=physics qos=normal,short
flurm sacctmgr -i add user bob account=root
scontrol update partitionname=debug maxtime=7-0
scontrol update nodename=gpu1 comment=kept
scontrol create reservation reservationname=later users=alice nodes=cpu1 starttime=2090-01-01 duration=60
"""
JOBS = """
echo 'echo before; until [ -e end ]; do sleep 1; done; echo after' > step.sh
sbatch -W -J completed -q short -t 5 --comment=kept --wrap 'srun true'
sbatch -W -J failed --wrap 'exit 3' || true
scancel $(sbatch --parsable -H -J cancelled --wrap true)
steps=$(sbatch --parsable -J steps -N2 --mem=100 -t 600 -o steps.out --wrap 'srun sh step.sh && srun echo next')
sbatch -J gpus --gpus 3 -c 1 --mem=100 -t 600 --wrap 'sh step.sh'
sbatch -J limited --gpus 1 --wrap true
sbatch -J dependent -d afterok:$steps --wrap true
sbatch -J array -a 1-4%2 -w cpu1 -t 600 --wrap 'sh step.sh'
sbatch -H -J held -o held.out --wrap 'echo from the old release'
"""
QUEUE = "squeue -hr -u alice -o '%j %T %r' | sort"
LOADED_QUEUE = [
    *["array PENDING JobArrayTaskLimit"] * 2, *["array RUNNING None"] * 2, "dependent PENDING Dependency",
    "gpus RUNNING None", "held PENDING JobHeldUser", "limited PENDING AssocGrpGRES", "steps RUNNING None",
]  # fmt: skip
QUERIES = (
    "squeue -hr -t all -u alice -S i -o '%i %j %T %r %a %q %N %V %E %l %C %m %b'",
    "squeue -hs -u alice -o '%i %N %S'",
    "sacct -nPD -u alice -S 2020-01-01 -o jobid,jobname,account,qos,state,exitcode,submit,start,end,alloctres,comment",
    "sacctmgr -nP list assoc format=id,account,user,share,grptres,qos",
    "sacctmgr -nP list qos format=id,name,priority,maxwall,preempt",
    "sinfo -hN -o '%N %P %l %c %m %G %f'",
    "scontrol show partition; scontrol show reservation; scontrol show node gpu1 | grep Comment",
)
CHANGED_KEYS = "PropagateResourceLimits|SrunPortRange"
"""CHANGELOG.md names their new values."""
SHOW_CONFIG = f"scontrol show config | sed -E '/BOOT_TIME|NEXT_JOB_ID|{CHANGED_KEYS}/d'"
SUBMITTER = """until [ -e stop ]; do
    sbatch --parsable -o /dev/null --mem=10 --wrap 'echo $SLURM_JOB_ID >> ran' >> acknowledged; sleep 2
done"""
PROBE = """#!/bin/sh
scontrol show job $SLURM_JOB_ID | grep -oE ' (TimeLimit|TRES|QOS|Account|Requeue)=[^ ]*'
"""
LAPTOP_JOBS = """
mkdir code; cd code; echo synced > input
flurm run --sync -w cpu1 sh -c 'cp input result; echo finished'
flurm submit --sync -w cpu1 sh -c 'cp input result; echo before; until [ -e ~/end ]; do sleep 1; done; echo after'
echo edited > input
flurm submit --sync --hold sh -c 'cp input result; echo held'
echo unsent > input
"""
DEBIAN_PYTHON = "/usr/bin/python3"
SLACK = "http://127.0.0.1:8099"
ADD_SLACK = f"echo {SLACK}{notification_services.PATHS['slack']} | flurm notify add slack"


def test_upgrade_changes_no_job_history_setting_or_default(tmp_path):
    installations = Installations(tmp_path, RELEASE_0_5_0)
    installations.install_release()
    with Network(tmp_path, programs=installations.programs) as network:
        lab, release = ReleasedLab(network, tmp_path), installations.release
        load(lab)
        before = observe(lab)
        with continuous_submissions(lab):
            upgrade_one_controller(lab, release)
            assert observe(lab) == before
            lab.controllers[0].check("flurm upgrade --rollback")
            assert observe(lab) == before
            upgrade_all_hosts(lab, release)
            assert observe(lab) == before
            installations.install_current()
            lab.controllers[2].check("flurm stop; flurm start")  # The others keep running from the release's directory.
            lab.wait_for("flurm status", host=lab.controllers[2])
        assert observe(lab) == before
        use_encryption(lab)
        lab.wait_for("flurm users list | grep -E '^alice +found .* -$'", host=lab.controllers[0])
        use_quotas(lab)
        use_notifications(lab)
        rotate_keys(lab)
        use_laptop(lab, network)
        finish_old_jobs(lab)


def test_move_from_0_3_0_and_an_older_python_keeps_jobs_laptop_logins_snapshots_and_job_directories(tmp_path):
    installations = Installations(tmp_path, RELEASE_0_3_0, DEBIAN_PYTHON)
    with Network(tmp_path, programs=installations.programs) as network:
        lab, laptop = ReleasedLab(network, tmp_path), add_laptop(network)
        lab.controllers[0].check("flurm remote enable")
        log_in(laptop, lab.login, "bob")
        laptop.check(LAPTOP_JOBS, USER)
        lab.wait_for("flurm logs 2 | grep before", USER, laptop)
        load(lab)
        before = observe(lab)

        installations.install_beside()
        restart_all_hosts(lab, installations.programs)
        assert observe(lab) == before

        laptop.programs = installations.programs
        lab.check("touch end", "bob")
        laptop.check("flurm scontrol release 3; flurm wait 2 3", USER)
        fetch = "flurm logs {0}; flurm cp {0}:result {0} >&2; cat {0}"
        assert [laptop.check(fetch.format(job_id), USER).split() for job_id in (1, 2, 3)] == [
            ["finished", "synced"],
            ["before", "after", "synced"],
            ["held", "edited"],
        ]
        use_encryption(lab)
        finish_old_jobs(lab)


def load(lab):
    lab.controllers[0].check(ADMINISTRATION)
    lab.check(JOBS, "alice")
    wait_until(lambda: lab.check(QUEUE).splitlines() == LOADED_QUEUE, TIMEOUT_S)
    lab.wait_for("[ $(grep -c before steps.out) = 2 ]", "alice")
    lab.wait_for("[ $(sacct -nP -u alice -o state | grep -c RUNNING) = 9 ]")


def observe(lab):
    """Return alice's jobs and history, the settings, and what new jobs get by default."""
    seen = {query: lab.check(query) for query in QUERIES}
    seen |= {query: lab.controllers[0].check(query) for query in ("flurm config show", "flurm config history")}
    seen |= dict(re.findall(r"(?m)^(\w+) += (.*)", lab.check(SHOW_CONFIG)))
    lab.login.path("/mnt/bob/probe.sh").write_text(PROBE)
    for options in ("-w cpu1", "--gpus 1"):
        seen[options] = lab.check(f"sbatch -QW -o probe.out {options} probe.sh; cat probe.out", "bob")
        assert "TimeLimit=01:30:00" in seen[options]
    return seen


@contextlib.contextmanager
def continuous_submissions(lab):
    """Submit jobs during the block, and check that no submission failed and each job ran once."""
    submitter = lab.login.spawn(SUBMITTER, "/mnt/bob/submitter.log", "bob")
    lab.wait_for("[ -s ran ]", "bob")
    yield
    lab.check("touch stop", "bob")
    assert submitter.wait(TIMEOUT_S) == 0, lab.check("cat submitter.log", "bob")
    lab.wait_for("diff <(sort ran) <(sort acknowledged)", "bob")


def releases(lab):
    status = lab.status()
    return status["machine_version"], [member["release"] for member in status["members"]]


def upgrade_one_controller(lab, release):
    first = lab.controllers[0]
    first.check(f"flurm backup create backup.tar.gz; flurm release make --version {flurm.__version__} {release}")
    first.check(f"flurm upgrade --timeout {TIMEOUT_S} {release}")
    lab.wait_for("flurm cluster transfer-leadership ctl1; flurm cluster status | grep 'ctl1 .*leader'", host=first)
    assert releases(lab) == (9, [flurm.__version__, "0.5.0", "0.5.0"])


def upgrade_all_hosts(lab, release):
    lab.controllers[0].check(f"flurm upgrade --cluster --dry-run {release}")
    lab.controllers[0].check(f"flurm upgrade --cluster --timeout {TIMEOUT_S} {release}")
    for node in lab.nodes:
        node.check(f"flurm upgrade --node --timeout {TIMEOUT_S} {release}")
        rows = json.loads(node.check("flurm versions --node --json"))
        assert [row["version"] for row in rows if row["state"] == "runs"] == [flurm.__version__]
    wait_until(lambda: releases(lab) == (NEWEST_VERSION, [flurm.__version__] * 3), TIMEOUT_S)


def restart_all_hosts(lab, programs):
    for controller in lab.controllers:
        controller.check("flurm stop")
        controller.programs = programs
    for controller in lab.controllers:
        controller.check("flurm start; flurm prepare-host")
    for controller in lab.controllers:
        lab.wait_for("flurm status", host=controller)
    for node in lab.nodes:
        node.programs = programs
        node.check(f"{WITH_LIBRARIES if node is lab.gpu_node else ''} flurmd --replace; flurm prepare-host")
    wait_until(lambda: releases(lab) == (NEWEST_VERSION, [flurm.__version__] * 3), TIMEOUT_S)


def use_encryption(lab):
    lab.wait_for("flurm doctor | grep 'other hosts are encrypted'", host=lab.controllers[0])
    for node in lab.nodes:
        lab.wait_for("""grep -q '"plain_nodes":\\[\\]' /var/lib/flurm/cluster.json""", host=node)
    with capturing(*lab.nodes) as capture:
        assert lab.controllers[0].check("flurm srun -w cpu1 --mem=10 echo secret-$?", "bob") == "secret-0\n"
    assert capture.first_payloads() and b"secret-0" not in capture.data


def use_quotas(lab):
    lab.check("flurm quota set --user bob cpus=1")
    job_id = lab.check("flurm submit --parsable -c 2 true", "bob").strip()
    lab.wait_for(f"flurm why {job_id} | grep quota", "bob")
    lab.check(f"flurm run --preemptible -c 2 true; flurm cancel {job_id}", "bob")
    lab.check("flurm quota unset --user bob")


def use_notifications(lab):
    for controller in lab.controllers:
        server = f"PYTHONPATH={ROOT} {sys.executable} -m {notification_services.__name__} 8099"
        controller.spawn(server, f"/mnt/root/received.{controller.name}")
        lab.wait_for(": > /dev/tcp/127.0.0.1/8099", host=controller)
    lab.controllers[0].check(f"flurm config set notify_allow slack={SLACK}")
    lab.wait_for(ADD_SLACK, "bob")
    lab.check("flurm submit --name reported --notify --notify-on end true", "bob")
    lab.wait_for("grep reported received.*")


def rotate_keys(lab):
    first, digest = lab.controllers[0], "sha256sum < /var/lib/flurm/munge.key"
    old = first.check(digest)
    assert "were offline" not in first.check("flurm cluster rotate-keys -y")
    (new,) = {host.check(digest) for host in (*lab.controllers, *lab.nodes)}
    assert new != old


def use_laptop(lab, network):
    lab.controllers[0].check("flurm remote enable")
    log_in(laptop := add_laptop(network), lab.login, "bob")
    assert laptop.check("mkdir code; cd code; echo synced > file; flurm run --sync cat file", USER) == "synced\n"


def finish_old_jobs(lab):
    lab.check("touch end; scontrol release $(squeue -h -n held -o %i)", "alice")
    lab.wait_for("! sacct -nX -u alice -o state | grep -E 'RUNNING|PENDING' && ! squeue -h -u alice | grep .")
    states = lab.check("sacct -nPXD -u alice -o jobname,state").splitlines()
    names = ("completed", "steps", "gpus", "limited", "dependent", "held", *["array"] * 4)
    assert sorted(line for line in states if "cancelled" not in line) == sorted(
        ["failed|FAILED", *(f"{name}|COMPLETED" for name in names)]
    )
    assert lab.check("cat steps.out", "alice").split() == ["before", "before", "after", "after", "next", "next"]
    assert lab.check("cat held.out", "alice") == "from the old release\n"
