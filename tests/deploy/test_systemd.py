"""The units and the commented flurm.toml files: as files, and on hosts that a real systemd has booted."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from flurm.config import load
from tests.application.controllers import until
from tests.deploy import images
from tests.deploy.images import DEPLOY, PROJECT
from tests.deploy.machine import Machine
from tests.thorough import thorough_only

PATIENCE_S = 300
UNIFIED = next((line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line), None)
WHY_NOT = images.missing() or (
    None if UNIFIED and os.access(UNIFIED, os.W_OK) else "systemd needs a cgroup v2 to write to"
)
needs_analyze = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze here")


def boots(test):
    return thorough_only(pytest.mark.skipif(WHY_NOT is not None, reason=WHY_NOT or "")(pytest.mark.timeout(1800)(test)))


@needs_analyze
def test_systemd_finds_no_fault_in_the_units(tmp_path):
    for unit in DEPLOY.glob("systemd/*.service"):  # it looks for the programs, which lie elsewhere here
        (tmp_path / unit.name).write_text(
            unit.read_text().replace("ExecStart=", f"ExecStart={Path(sys.executable).parent}/")
        )
    done = subprocess.run(
        ["systemd-analyze", "verify", *tmp_path.iterdir()], capture_output=True, text=True, check=False
    )
    said = [line for line in done.stderr.splitlines() if "flurm" in line and "DelegateSubgroup" not in line]
    assert (done.returncode, said) == (0, [])


@needs_analyze
@pytest.mark.parametrize("unit", ["flurm.service", "flurmdbd.service"])
def test_what_needs_no_root_is_exposed_no_more_than_the_documentation_says(unit):
    words = ["systemd-analyze", "security", "--offline=true", "--threshold=20", DEPLOY / "systemd" / unit]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("name", ["one-machine", "three-controllers", "node"])
def test_a_commented_file_is_read_without_a_warning_and_its_comments_show_the_defaults(name, tmp_path):
    text, path = (DEPLOY / "config" / f"{name}.toml").read_text(), tmp_path / "flurm.toml"
    path.write_text(text)
    plain = load(path)
    path.write_text(re.sub(r"^# (\w+ = )", r"\1", text, flags=re.MULTILINE))
    spelled_out = load(path)
    assert plain.warnings == ()
    assert msgspec.structs.replace(spelled_out, http_host=spelled_out.http_host.replace("127.0.0.1", "")) == plain


@contextlib.contextmanager
def hosts(*names: str) -> Iterator[Machine]:
    """On one network, each with FLURM installed and the folder deploy in its working directory."""
    own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    top = Path(tempfile.mkdtemp(prefix="flurm-test-", dir=f"{UNIFIED}{own}"))
    host = {
        "image": "systemd",
        "command": ["/usr/lib/systemd/systemd", "--unit=basic.target"],
        "environment": {"container": "test"},
        "cap_add": ["sys_admin", "sys_resource", "sys_ptrace", "net_admin"],
        "tmpfs": ["/run:mode=755"],
        "networks": {"cluster": None},
        "working_dir": "/usr/src",
        "volumes": [
            {"type": "bind", "source": str(DEPLOY), "target": "/usr/src/deploy", "read_only": True},
            {"type": "volume", "source": "home", "target": "/home"},
        ],
        "healthcheck": {"test": ["CMD", "systemctl", "is-active", "basic.target"]},
    }
    for name in names:
        (top / name).mkdir()
    services = {name: host | {"cgroup_parent": str(top / name)} for name in names}
    try:
        with Machine({"services": services, "networks": {"cluster": {}}}) as machine:
            machine.do("docker compose up")
            try:
                yield machine
            finally:
                for name in names:
                    print(machine.attempt(f"docker compose exec {name} journalctl -n 40").stdout)
    finally:
        until(lambda: "populated 0" in (top / "cgroup.events").read_text(), PATIENCE_S)
        for group, _, _ in os.walk(top, topdown=False):
            Path(group).rmdir()


def typed(machine: Machine, host: str, label: str) -> None:
    """The lines of docs/administration/deployment.md that follow this comment, as root."""
    page = (PROJECT / "docs/administration/deployment.md").read_text()
    (lines,) = re.findall(rf"^# {label}\n(.*?)^(?:```|$)", page, re.MULTILINE | re.DOTALL)
    machine.within(host, f"set -e\n{lines}")


@boots
def test_one_machine_runs_a_job_that_outlives_a_restart_of_both_units_in_a_cgroup_of_its_own():
    with hosts("alone") as machine:
        typed(machine, "alone", "on every machine")
        typed(machine, "alone", "for a single-machine cluster only")
        script = "srun cat /proc/self/cgroup; touch runs; until [ -e go ]; do sleep 0.1; done; id -un"
        machine.within("alone", f"cd; flurm sbatch -o out --wrap '{script}'", "user")
        until(lambda: (machine.volume("home") / "user/runs").exists(), PATIENCE_S)
        machine.within("alone", "systemctl restart flurm flurmd; systemctl reload flurm; touch /home/user/go")
        until(lambda: machine.within("alone", "sacct -S now-1day -nXPo state", "user") == "COMPLETED\n", PATIENCE_S)
        output = (machine.volume("home") / "user/out").read_text()
        assert re.search(r"^0::/system.slice/flurmd-jobs.scope/.*job", output, re.MULTILINE)
        assert output.endswith("user\n")
        assert machine.within("alone", "flurm status").count("failing") == 0
        pid = machine.within("alone", "systemctl show --value -p MainPID flurm").strip()
        status = machine.within("alone", f"cat /proc/{pid}/status")
        assert {"Uid:\t6817\t6817\t6817\t6817", "CapBnd:\t0000000000000000", "Seccomp:\t2"} <= set(status.splitlines())

        machine.within("alone", "flurm backup create /tmp/b.tar.gz && systemctl stop flurm")
        machine.within("alone", "flurm backup restore --force /tmp/b.tar.gz && ! flurm start")
        machine.within("alone", "sed -i '/^cluster_name/a join_port = 6815' /etc/flurm/flurm.toml")
        machine.within("alone", "systemctl start flurm && flurm nodes token create > token && echo [flurm] > no.toml")
        machine.within("alone", "flurmd --token token -f no.toml --munge-key joined.key -N guest --port 6900")
        until(lambda: "guest" in machine.within("alone", "sinfo -h -t idle -o %N"), PATIENCE_S)
        assert machine.within("alone", "cd; timeout 250 flurm run -w guest id -un", "user") == "user\n"

        conf = "DbdHost=localhost SlurmUser=flurm PidFile=/run/flurmdbd/pid StorageLoc=sqlite:////var/lib/flurm-dbd/db"
        machine.within("alone", f"printf '%s\n' {conf} | install -o flurm -m 600 /dev/stdin /etc/slurm/slurmdbd.conf")
        machine.within("alone", "systemctl enable --now flurmdbd")
        at_daemon = (
            "sed s/AccountingStoragePort=6817/AccountingStoragePort=6819/ /etc/slurm/slurm.conf > /run/slurm.conf"
        )
        asked = f"{at_daemon}; SLURM_CONF=/run/slurm.conf sacctmgr -nP list qos format=name || true"
        until(lambda: machine.within("alone", asked) == "normal\n", PATIENCE_S)


@boots
def test_three_controllers_and_two_nodes_run_a_job_when_one_controller_is_stopped():
    controllers, nodes = ("ctl1", "ctl2", "ctl3"), ("node1", "node2")
    with hosts(*controllers, *nodes) as machine:
        machine.within("ctl1", "mkdir /home/admin")
        typed(machine, "ctl1", "once, on a trusted machine")
        machine.within("ctl1", "cp -r ~/flurm-keys /home/admin")
        for name in (*controllers, *nodes):
            machine.within(name, "cp -r /home/admin/flurm-keys ~")
            typed(machine, name, "on every machine")
            typed(machine, name, "on each controller" if name in controllers else "on each node")
        assert machine.within("ctl2", "flurm cluster status").count("voter") == 2
        machine.within("ctl1", "systemctl stop flurm")
        ran = machine.within("node2", "cd; timeout 250 srun -N2 hostname", "user")
        assert sorted(ran.split()) == list(nodes)
        assert "flurm_certificate_expiry_seconds " in machine.within("node1", "curl -sS ctl2:9090/metrics")
