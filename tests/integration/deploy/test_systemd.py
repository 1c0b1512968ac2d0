"""The systemd units and example flurm.toml files, checked statically and on hosts booted by real systemd."""

import contextlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from flurm.config import load
from tests.support.conda import PYTHON_PREFIX, PYTHON_VERSION
from tests.support.deploy import images
from tests.support.deploy.docker_host import DockerHost
from tests.support.deploy.images import DEPLOY, PROJECT
from tests.support.node.cgroup_tree import CAN_CREATE_CGROUPS, create_cgroup, remove_cgroup
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMEOUT_S = 300
TEMPLATES = PROJECT / "flurm/cli/cluster/hosts"
SKIP_REASON = images.skip_reason() or (None if CAN_CREATE_CGROUPS else "systemd needs a cgroup v2 to write to")
needs_analyze = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze here")


def needs_systemd_host(test):
    """Mark a test that boots systemd: thorough only, skipped if unsupported, and with a long timeout."""
    return thorough_only(
        pytest.mark.skipif(SKIP_REASON is not None, reason=SKIP_REASON or "")(pytest.mark.timeout(1800)(test))
    )


def unit_settings(path: Path) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)", path.read_text(), re.MULTILINE))


def test_all_units_start_after_sssd():
    units = [*DEPLOY.glob("systemd/*.service"), *TEMPLATES.glob("*.service")]
    assert len(units) == 5
    for unit in units:
        assert {"sssd.service", "nss-user-lookup.target"} <= set(unit_settings(unit)["After"].split()), unit


def test_installed_controller_unit_is_the_shipped_one_with_job_settings_instead_of_a_sandbox():
    controller, node = (unit_settings(DEPLOY / "systemd" / name) for name in ("flurm.service", "flurmd.service"))
    keys = list(controller)
    sandbox = keys[keys.index("User") : keys.index("WantedBy")]
    expected = {key: value for key, value in controller.items() if key not in sandbox}
    expected |= {key: node[key] for key in ("KillMode", "OOMPolicy", "TasksMax", "LimitMEMLOCK", "Delegate")}
    expected |= {"CPUWeight": "10000", "IOWeight": "1000", "MemoryMin": "512M"}
    ignored = {"After": "", "ExecStart": ""}
    assert unit_settings(TEMPLATES / "flurm.service") | ignored == expected | ignored


@needs_analyze
def test_units_pass_systemd_analyze_verify(tmp_path):
    for unit in DEPLOY.glob("systemd/*.service"):  # verify looks for the programs, which are elsewhere here
        (tmp_path / unit.name).write_text(
            unit.read_text().replace("ExecStart=", f"ExecStart={Path(sys.executable).parent}/")
        )
    result = subprocess.run(
        ["systemd-analyze", "verify", *tmp_path.iterdir()], capture_output=True, text=True, check=False
    )
    problems = [line for line in result.stderr.splitlines() if "flurm" in line and "DelegateSubgroup" not in line]
    assert (result.returncode, problems) == (0, [])


@needs_analyze
@pytest.mark.parametrize("unit", ["flurm.service", "flurmdbd.service"])
def test_unprivileged_units_meet_documented_exposure_score(unit):
    args = ["systemd-analyze", "security", "--offline=true", "--threshold=20", DEPLOY / "systemd" / unit]
    result = subprocess.run(args, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("name", ["one-machine", "three-controllers", "node"])
def test_example_config_loads_cleanly_and_comments_show_defaults(name, tmp_path):
    text, path = (DEPLOY / "config" / f"{name}.toml").read_text(), tmp_path / "flurm.toml"
    path.write_text(text)
    plain = load(path)
    path.write_text(re.sub(r"^# (\w+ = )", r"\1", text, flags=re.MULTILINE))
    uncommented = load(path)
    assert plain.warnings == ()
    assert msgspec.structs.replace(uncommented, http_host=uncommented.http_host.replace("127.0.0.1", "")) == plain


@contextlib.contextmanager
def booted_hosts(*names: str) -> Iterator[DockerHost]:
    """Boot hosts on one network, each with FLURM installed and deploy/ in its working directory."""
    top = create_cgroup()
    host = {
        "image": "systemd",
        "command": ["/usr/lib/systemd/systemd", "--unit=multi-user.target"],
        "environment": {"container": "test"},
        "cap_add": ["sys_admin", "sys_resource", "sys_ptrace", "net_admin"],
        "tmpfs": ["/run:mode=755"],
        "networks": {"cluster": None},
        "working_dir": "/usr/src",
        "volumes": [
            {"type": "bind", "source": str(DEPLOY), "target": "/usr/src/deploy", "read_only": True},
            {"type": "volume", "source": "home", "target": "/home"},
        ],
        "healthcheck": {"test": ["CMD", "systemctl", "is-active", "multi-user.target"]},
    }
    for name in names:
        (top / name).mkdir()
    services = {name: host | {"cgroup_parent": str(top / name)} for name in names}
    try:
        with DockerHost({"services": services, "networks": {"cluster": {}}}) as machine:
            machine.check_shell("docker compose up")
            for name in names:  # This link comes from the container image. A newly installed host has none.
                machine.exec_in(name, "rm /etc/slurm/slurm.conf")
            try:
                yield machine
            finally:
                for name in names:
                    print(machine.try_shell(f"docker compose exec {name} journalctl -n 40").stdout)
    finally:
        remove_cgroup(top)


def power_cycle(machine: DockerHost) -> None:
    """Kill all hosts, and boot them again from their disks with an empty /run and new cgroups."""
    machine.check_shell("docker compose kill")
    for service in machine.services.values():
        remove_cgroup(Path(service["cgroup_parent"]))
        Path(service["cgroup_parent"]).mkdir()
    machine.check_shell(f"docker compose start {' '.join(machine.services)}")
    for name in machine.services:
        health = f"docker compose ps --format '{{{{.Health}}}}' {name}"
        wait_until(lambda health=health: machine.check_shell(health) == "healthy\n", TIMEOUT_S)


def run_documented_commands(machine: DockerHost, host: str, label: str) -> None:
    """Run, as root, the lines that follow the comment `label` in docs/administration/deployment.md."""
    page = (PROJECT / "docs/administration/deployment.md").read_text()
    (lines,) = re.findall(rf"^# {label}\n(.*?)^(?:```|$)", page, re.MULTILINE | re.DOTALL)
    machine.exec_in(host, f"set -e\n{lines}")


@needs_systemd_host
def test_single_host_job_survives_unit_restarts_in_its_own_cgroup():
    with booted_hosts("alone") as machine:
        run_documented_commands(machine, "alone", "on every machine")
        run_documented_commands(machine, "alone", "for a single-machine cluster only")
        script = "srun cat /proc/self/cgroup; touch runs; until [ -e go ]; do sleep 0.1; done; id -un"
        machine.exec_in("alone", f"cd; flurm sbatch -o out --wrap '{script}'", "user")
        wait_until(lambda: (machine.volume("home") / "user/runs").exists(), TIMEOUT_S)
        machine.exec_in("alone", "systemctl restart flurm flurmd; systemctl reload flurm; touch /home/user/go")
        wait_until(
            lambda: machine.exec_in("alone", "sacct -S now-1day -nXPo state", "user") == "COMPLETED\n", TIMEOUT_S
        )
        output = (machine.volume("home") / "user/out").read_text()
        assert re.search(r"^0::/system.slice/slurmstepd.scope/job_1/step_0$", output, re.MULTILINE)
        assert output.endswith("user\n")
        assert machine.exec_in("alone", "flurm status").count("failing") == 0
        pid = machine.exec_in("alone", "systemctl show --value -p MainPID flurm").strip()
        status = machine.exec_in("alone", f"cat /proc/{pid}/status")
        assert {"Uid:\t6817\t6817\t6817\t6817", "CapBnd:\t0000000000000000", "Seccomp:\t2"} <= set(status.splitlines())

        machine.exec_in("alone", "flurm backup create /tmp/b.tar.gz && systemctl stop flurm")
        machine.exec_in("alone", "flurm backup restore --force /tmp/b.tar.gz && ! flurm start")
        machine.exec_in("alone", "sed -i '/^cluster_name/a join_port = 6815' /etc/flurm/flurm.toml")
        machine.exec_in("alone", "systemctl start flurm && flurm nodes token create > token && echo [flurm] > no.toml")
        machine.exec_in("alone", "flurmd --token token -f no.toml --munge-key joined.key -N guest --port 6900")
        wait_until(lambda: "guest" in machine.exec_in("alone", "sinfo -h -t idle -o %N"), TIMEOUT_S)
        assert machine.exec_in("alone", "cd; timeout 250 flurm run -w guest id -un", "user") == "user\n"

        conf = "DbdHost=localhost SlurmUser=flurm PidFile=/run/flurmdbd/pid StorageLoc=sqlite:////var/lib/flurm-dbd/db"
        machine.exec_in("alone", f"printf '%s\n' {conf} | install -o flurm -m 600 /dev/stdin /etc/slurm/slurmdbd.conf")
        machine.exec_in("alone", "systemctl enable --now flurmdbd")
        point_at_dbd = (
            "sed s/AccountingStoragePort=6817/AccountingStoragePort=6819/ /etc/slurm/slurm.conf > /run/slurm.conf"
        )
        list_qos = f"{point_at_dbd}; SLURM_CONF=/run/slurm.conf sacctmgr -nP list qos format=name || true"
        wait_until(lambda: machine.exec_in("alone", list_qos) == "normal\n", TIMEOUT_S)
        # Each daemon's first ping replaces the longer timeout that it requested for its startup.
        timeouts = "systemctl show --value -p WatchdogUSec flurm flurmd flurmdbd"
        wait_until(lambda: machine.exec_in("alone", timeouts).split() == ["2min", "5min", "2min"], TIMEOUT_S)


@needs_systemd_host
def test_job_runs_with_one_of_three_controllers_stopped():
    controllers, nodes = ("ctl1", "ctl2", "ctl3"), ("node1", "node2")
    with booted_hosts(*controllers, *nodes) as machine:
        machine.exec_in("ctl1", "mkdir /home/admin")
        run_documented_commands(machine, "ctl1", "once, on a trusted machine")
        machine.exec_in("ctl1", "cp -r ~/flurm-keys /home/admin")
        for name in (*controllers, *nodes):
            machine.exec_in(name, "cp -r /home/admin/flurm-keys ~")
            run_documented_commands(machine, name, "on every machine")
            run_documented_commands(machine, name, "on each controller" if name in controllers else "on each node")
        assert machine.exec_in("ctl2", "flurm cluster status").count("voter") == 2
        machine.exec_in("ctl1", "systemctl stop flurm")
        output = machine.exec_in("node2", "cd; timeout 250 srun -N2 hostname", "user")
        assert sorted(output.split()) == list(nodes)
        assert "flurm_certificate_expiry_seconds " in machine.exec_in("node1", "curl -sS ctl2:9090/metrics")


@needs_systemd_host
def test_joined_hosts_come_back_after_a_reboot_until_they_leave():
    units = {"ctl1": "flurm", "ctl2": "flurm", "node1": "flurmd"}
    with booted_hosts(*units) as machine:
        join_node, join_controller = re.findall(r"flurm join \S+", machine.exec_in("ctl1", "flurm init"))
        machine.exec_in("ctl2", join_controller)
        machine.exec_in("node1", join_node)
        job = machine.exec_in("node1", "cd; sbatch --parsable --hold -o out --wrap 'srun id -un'", "user").strip()

        power_cycle(machine)
        for host, unit in units.items():
            assert (
                machine.exec_in(host, f"systemctl is-enabled {unit}; systemctl is-active {unit}") == "enabled\nactive\n"
            )
        # A majority of two needs both controllers.
        wait_until(lambda: machine.try_shell(f"docker compose exec node1 scontrol release {job}").exit == 0, TIMEOUT_S)
        wait_until(lambda: machine.exec_in("node1", f"sacct -j {job} -nXPo state", "user") == "COMPLETED\n", TIMEOUT_S)
        assert (machine.volume("home") / "user/out").read_text() == "user\n"

        for host in ("node1", "ctl2"):
            machine.exec_in(host, "flurm leave")
            assert machine.exec_in(host, "find /etc/systemd -name 'flurm*'") == ""
            state = machine.exec_in(host, f"systemctl show --value -p LoadState,ActiveState {units[host]}")
            assert state.split() == ["not-found", "inactive"]
        assert machine.exec_in("ctl1", "sinfo -hN") == ""


@needs_systemd_host
def test_lab_hosts_change_their_role_within_one_unit_and_keep_it_through_a_reboot():
    def main_process(host: str) -> str:
        return machine.exec_in(host, "tr '\\0' ' ' < /proc/$(systemctl show --value -p MainPID flurm)/cmdline")

    with booted_hosts("one", "two", "three") as machine:
        join = re.findall(r"flurm join \S+", machine.exec_in("one", "flurm init --with-node"))[0]
        machine.exec_in("two", join)
        assert "flurm.cli.flurmd" in main_process("two")
        job = machine.exec_in("two", "cd; sbatch --parsable -w two --wrap 'until [ -e go ]; do sleep 1; done'", "user")
        assert "1 machine may fail" in machine.exec_in("three", join)
        assert "flurm.cli.main foreground" in main_process("two")
        properties = machine.exec_in("two", "systemctl show -p NRestarts,CPUWeight flurm").split()
        assert sorted(properties) == ["CPUWeight=10000", "NRestarts=0"]
        machine.exec_in("two", f"cd; touch go; flurm wait {job}", "user")

        machine.exec_in("three", "flurm leave")
        power_cycle(machine)
        run = "docker compose exec two srun --immediate=5 -N2 --chdir=/ true"
        wait_until(lambda: machine.try_shell(run).exit == 0, TIMEOUT_S)
        wait_until(lambda: sum("flurm.cli.flurmd" in main_process(host) for host in ("one", "two")) == 1, TIMEOUT_S)
        assert machine.exec_in("three", "find /etc/systemd -name 'flurm*'") == ""


def log_in_and_out(machine: DockerHost, host: str) -> None:
    """Open a logind session for `user`, close it, and wait until logind has cleaned up after the user."""
    assert "/user.slice/" in machine.exec_in(host, "su - user -c 'cat /proc/self/cgroup'")
    wait_until(lambda: "user" not in machine.exec_in(host, "loginctl --no-legend list-users"), TIMEOUT_S)


@needs_systemd_host
def test_shared_memory_of_a_job_survives_its_owners_logout():
    with booted_hosts("ctl1", "node1") as machine:
        machine.exec_in("node1", "systemctl start systemd-logind")
        output = machine.exec_in("node1", re.findall(r"flurm join \S+", machine.exec_in("ctl1", "flurm init"))[0])
        assert "RemoveIPC=no" in output
        script = "echo batch > /dev/shm/loader; touch runs; sleep 600"
        machine.exec_in("node1", f"cd; sbatch --wrap '{script}'", "user")
        wait_until(lambda: (machine.volume("home") / "user/runs").exists(), TIMEOUT_S)

        log_in_and_out(machine, "node1")
        assert machine.exec_in("node1", "cat /dev/shm/loader") == "batch\n"

        machine.exec_in("node1", "flurm prepare-host --undo")  # This shows that logind would have deleted it.
        log_in_and_out(machine, "node1")
        assert "loader" not in machine.exec_in("node1", "ls /dev/shm")


@needs_systemd_host
def test_unit_runs_only_code_that_belongs_to_root_and_keeps_its_library_path():
    with booted_hosts("ctl1") as machine:
        # This Python now starts only with LD_LIBRARY_PATH, like one from an environment module.
        copies = f"/usr/lib/*/libgcc_s.so.1 {PYTHON_PREFIX}/lib/libgcc_s.so.1"
        machine.exec_in("ctl1", f"mkdir /opt/lib; cp /usr/lib/*/libgcc_s.so.1 /opt/lib; rm {copies}")
        init = "LD_LIBRARY_PATH=/home/user/lib:/opt/lib: flurm init 2>&1"
        for path in ("/opt", "/opt/flurm/pyvenv.cfg", "/opt/lib", f"{PYTHON_PREFIX}/lib/python{PYTHON_VERSION}/json"):
            output = machine.exec_in("ctl1", f"chown user {path}; ! {init} && chown root {path}")
            assert "belongs to user 1000" in output
            assert "python3.15 -m venv /opt/flurm" in output
            assert machine.exec_in("ctl1", "find /etc -name flurm.service -o -name flurm.toml") == ""

        machine.exec_in("ctl1", f"cd /usr/bin; rm srun sbatch sinfo; {init}")
        settings = machine.exec_in("ctl1", "systemctl restart flurm; systemctl show -p Environment,LimitMEMLOCK flurm")
        assert sorted(settings.split()) == ["Environment=LD_LIBRARY_PATH=/opt/lib", "LimitMEMLOCK=infinity"]
        assert "PARTITION" in machine.exec_in("ctl1", "sinfo", "user")


@needs_systemd_host
def test_manuals_move_to_another_installation_keeps_running_jobs():
    page = (PROJECT / "CHANGELOG.md").read_text()
    # The image has no compiler, so a copy stands in for the installation in the first line.
    switch = re.findall(r"(?s)## Move to a newer Python.*?```sh\n.*?\n(.*?)```", page)[0]
    copy = "cp -a /opt/flurm /opt/flurm-new; sed -i s,/opt/flurm/,/opt/flurm-new/, /opt/flurm-new/bin/flurm*"
    with booted_hosts("ctl1", "node1") as machine:
        machine.exec_in("node1", re.findall(r"flurm join \S+", machine.exec_in("ctl1", "flurm init"))[0])
        job = machine.exec_in(
            "node1", "cd; sbatch --parsable --wrap 'until [ -e go ]; do sleep 1; done'", "user"
        ).strip()
        wait_until(lambda: machine.exec_in("node1", "squeue -ho %T") == "RUNNING\n", TIMEOUT_S)

        for host, unit in (("ctl1", "flurm"), ("node1", "flurmd")):
            machine.exec_in(host, f"{copy}\n{switch}")
            command_line = machine.exec_in(host, f"cat /proc/$(systemctl show --value -p MainPID {unit})/cmdline")
            assert command_line.startswith("/opt/flurm-new/")
        machine.exec_in("node1", f"cd; touch go; flurm wait {job}; srun true", "user")
        assert "Restarts=0" in machine.exec_in("node1", f"scontrol show job {job}")
