"""FLURM's slurmctld and slurmd, driven by Slurm's commands and by scripts written for Slurm.

The scripts know nothing about FLURM. They use only the programs slurmctld and slurmd on the PATH,
/etc/slurm/slurm.conf, PID files, signals, exit statuses, pidof and scontrol. `make thorough` starts and stops the
controller 50 times instead of 3.
"""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import wait_for_file_text
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, CommandResult, Sandbox
from tests.thorough import THOROUGH, thorough_only

ROUNDS = 15 if THOROUGH else 3
SBIN = f"{CLUSTER_DIR}/sbin"
PATH = f"export PATH={SBIN}:$PATH; "
CONF = """\
ClusterName=c
SlurmctldHost=ctl(127.0.0.1)
SlurmUser={user}
StateSaveLocation=/mnt/cluster/a/new/state
SlurmdSpoolDir=/mnt/cluster/spool.%n
SlurmctldPidFile=/mnt/cluster/slurmctld.pid
SlurmdPidFile=/mnt/cluster/slurmd.%n.pid
SlurmctldLogFile=/mnt/cluster/slurmctld.log
SlurmdLogFile=/mnt/cluster/slurmd.%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SlurmdParameters=config_overrides
ReturnToService=2
NodeName=n1 NodeHostname=ctl NodeAddr=127.0.0.1 Port=17001 CPUs=1
PartitionName=p Nodes=n1 Default=YES
"""
START_AND_STOP = """
set -e
for round in $(seq {rounds}); do
    if [ $((round % 2)) = 0 ]; then slurmctld -c -i; else slurmctld; fi
    test "$(pidof slurmctld)" = "$(cat /mnt/cluster/slurmctld.pid)"
    scontrol ping | grep -q UP
    sbatch -H --wrap true
    scontrol shutdown
    for i in $(seq 600); do pidof slurmctld >/dev/null || break; sleep 0.1; done
    ! pidof slurmctld
    ! scontrol ping >/dev/null
    test ! -e /mnt/cluster/slurmctld.pid
done
"""
FAKE_SYSTEMD_SCRIPT = """
import os, socket, subprocess, sys
with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as told:
    told.bind("/mnt/cluster/notify." + os.path.basename(sys.argv[1]))
    told.settimeout(30)
    null = subprocess.DEVNULL
    environment = os.environ | {"NOTIFY_SOCKET": told.getsockname()}
    subprocess.Popen(sys.argv[1:], env=environment, stdin=null, stdout=null, stderr=null, start_new_session=True)
    print(told.recv(100).decode())
"""
LOCK_FILES_SCRIPT = """
import fcntl, os, sys, time
top, held = sys.argv[1], []
for path in (top, *(os.path.join(place, name) for place, _, names in os.walk(top) for name in names)):
    try:
        held.append(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
        fcntl.flock(held[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.lockf(held[-1], fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        pass
print("locked", flush=True)
time.sleep(600)
"""
WAIT_FOR_EXIT = "for i in $(seq 300); do pidof {name} >/dev/null || exit 0; sleep 0.1; done; exit 1"
pytestmark = [pytest.mark.slurm, pytest.mark.timeout(2400 if THOROUGH else 180)]


@pytest.fixture(scope="module")
def machine() -> Iterator[Sandbox]:
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as machine:
        machine.run(f"mkdir -p /etc/munge && mount -t tmpfs tmpfs /etc/munge && cp {MUNGE_KEY} /etc/munge/munge.key")
        assert machine.run([str(PROGRAMS / "flurm"), "install-links", SBIN], timeout_s=100).exit == 0
        yield machine


@pytest.fixture
def site(machine: Sandbox) -> Iterator[Sandbox]:
    """Provide the sandbox with a site's slurm.conf, and stop any daemons that the test leaves running."""
    machine.write("/etc/slurm/slurm.conf", CONF.format(user="root"))
    yield machine
    machine.run("kill $(pidof slurmctld slurmd) 2>/dev/null; " + WAIT_FOR_EXIT.format(name="slurmctld"), timeout_s=60)


def sh(machine: Sandbox, script: str, timeout_s: int = 100) -> CommandResult:
    return machine.run(f"{PATH}{script}", timeout_s=timeout_s)


def checked_stdout(result: CommandResult) -> str:
    assert result.exit == 0, result.stdout + result.stderr
    return result.stdout


@thorough_only
def test_slurm_script_starts_and_stops_controller(site):
    output = checked_stdout(sh(site, START_AND_STOP.format(rounds=ROUNDS), timeout_s=40 * ROUNDS))
    ids = [int(line.split()[-1]) for line in output.splitlines() if line.startswith("Submitted")]
    assert ids == list(range(ids[0], ids[0] + ROUNDS))


@thorough_only
def test_daemons_are_ready_on_return_and_have_slurm_process_names(site):
    checked_stdout(sh(site, "slurmctld && slurmd && scontrol ping"))
    for name, pid_file in (("slurmctld", "slurmctld.pid"), ("slurmd", "slurmd.n1.pid")):
        pid = checked_stdout(sh(site, f"pidof {name}")).strip()
        assert site.read(f"{CLUSTER_DIR}/{pid_file}") == f"{pid}\n"
        assert Path(checked_stdout(sh(site, f"readlink /proc/{pid}/exe")).strip()).name == name
        assert site.read(f"/proc/{pid}/comm") == f"{name}\n"
        assert checked_stdout(sh(site, f"readlink /proc/{pid}/fd/{{0,1,2}}")).split() == ["/dev/null"] * 3
        assert checked_stdout(sh(site, f"ps -o ppid=,sid= -p {pid}")).split()[0] == "1"
    assert checked_stdout(sh(site, "stat -c %a /mnt/cluster/slurmctld.log /mnt/cluster/slurmctld.pid")) == "600\n644\n"
    wait_for_idle = "for i in $(seq 100); do sinfo -h -o %T | grep -q idle && exit 0; sleep 0.1; done; exit 1"
    checked_stdout(sh(site, f"({wait_for_idle}) && sbatch -W -o /dev/null --wrap true"))
    checked_stdout(sh(site, "scontrol shutdown slurmctld && " + WAIT_FOR_EXIT.format(name="slurmctld")))
    checked_stdout(sh(site, "pidof slurmd"))
    checked_stdout(sh(site, f"slurmctld && ({wait_for_idle}) && scontrol shutdown"))
    checked_stdout(sh(site, f"({WAIT_FOR_EXIT.format(name='slurmctld')}) && ({WAIT_FOR_EXIT.format(name='slurmd')})"))


@thorough_only
def test_daemons_notify_systemd_when_ready(site):
    site.write("/mnt/cluster/systemd.py", FAKE_SYSTEMD_SCRIPT)
    for name in ("slurmctld", "slurmd"):
        assert (
            checked_stdout(sh(site, f"{sys.executable} /mnt/cluster/systemd.py {SBIN}/{name} --systemd")) == "READY=1\n"
        )
        checked_stdout(sh(site, f"pidof {name}"))
    checked_stdout(sh(site, "scontrol ping; ! ls /mnt/cluster/*.pid 2>/dev/null"))
    result = sh(site, "slurmctld --systemd")
    assert result.exit == 1
    assert "slurmctld: fatal: --systemd: NOTIFY_SOCKET is not set" in result.stderr


@thorough_only
def test_slurmctld_replaces_running_real_slurmctld(site):
    checked_stdout(site.run("mkdir -p /mnt/cluster/a/new/state && /usr/sbin/slurmctld"))
    wait_for_pid = "until [ -s /mnt/cluster/slurmctld.pid ]; do sleep 0.05; done; cat /mnt/cluster/slurmctld.pid"
    old_pid = checked_stdout(sh(site, wait_for_pid)).strip()
    result = sh(site, "slurmctld")
    assert result.exit == 0, result.stderr
    assert f"killing old daemon [{old_pid}]" in result.stderr
    assert (
        checked_stdout(sh(site, "pidof slurmctld")).strip()
        == site.read(f"{CLUSTER_DIR}/slurmctld.pid").strip()
        != old_pid
    )


@thorough_only
def test_signals_behave_as_in_slurmctld(site):
    checked_stdout(sh(site, "slurmctld"))
    new_conf = CONF.format(user="root").replace("CPUs=1", "CPUs=1\nNodeName=n2 NodeAddr=127.0.0.1 Port=17002")
    site.write("/etc/slurm/slurm.conf", new_conf)
    wait_for_n2 = (
        "for i in $(seq 100); do scontrol show node n2 | grep -q Port=17002 && exit 0; sleep 0.1; done; exit 1"
    )
    checked_stdout(sh(site, f"kill -HUP $(pidof slurmctld); {wait_for_n2}"))
    site.write("/etc/slurm/slurm.conf", new_conf.replace("NodeName=n2", "Typo=1\nNodeName=n3"))
    wait_for_failure = (
        "for i in $(seq 100); do grep -q 'reconfigure failed' /mnt/cluster/slurmctld.log && exit 0; sleep 0.1; done"
    )
    checked_stdout(sh(site, f"kill -HUP $(pidof slurmctld); ({wait_for_failure}; exit 1)"))
    site.write("/etc/slurm/slurm.conf", new_conf)
    assert checked_stdout(sh(site, "scontrol show -o nodes | cut -d' ' -f1")) == "NodeName=n1\nNodeName=n2\n"
    rotate_log = (
        "mv slurmctld.log old.log; kill -USR2 $(pidof slurmctld); until [ -s slurmctld.log ]; do sleep 0.05; done"
    )
    checked_stdout(sh(site, f"cd {CLUSTER_DIR}; {rotate_log}"))
    checked_stdout(sh(site, f"kill -INT $(pidof slurmctld); {WAIT_FOR_EXIT.format(name='slurmctld')}"))
    assert not site.read(f"{CLUSTER_DIR}/slurmctld.pid")


@thorough_only
def test_failed_start_reports_reason_and_leaves_no_process_or_pid_file(site):
    site.write("/mnt/cluster/hold.py", "import socket, time\ns = socket.create_server(('127.0.0.1', 6817))\n"
               "open('/mnt/cluster/held', 'w').close()\ntime.sleep(60)\n")  # fmt: skip
    hold = f"{sys.executable} /mnt/cluster/hold.py & until [ -e /mnt/cluster/held ]; do sleep 0.05; done; "
    result = sh(site, f"{hold} slurmctld; status=$?; kill %1; exit $status")
    assert result.exit == 1
    assert "slurmctld: fatal: cannot listen on 127.0.0.1:6817: Address already in use" in result.stderr
    assert sh(site, "pidof slurmctld").exit == 1
    assert not site.read(f"{CLUSTER_DIR}/slurmctld.pid")


@thorough_only
def test_show_config_reflects_setdebug_and_setdebugflags(site):
    checked_stdout(sh(site, "slurmctld && scontrol setdebug debug2 && scontrol setdebugflags +backfill,gres"))
    checked_stdout(sh(site, "scontrol setdebugflags -gres"))
    output = checked_stdout(sh(site, "scontrol show config | grep -E '^(DebugFlags|SlurmctldDebug) '"))
    assert [line.split()[-1] for line in output.splitlines()] == ["Backfill", "debug2"]
    refused = sh(site, "scontrol schedloglevel 1")
    assert (refused.exit, refused.stderr) == (
        1, "slurm_set_schedlog_level error: Requested operation is presently disabled\n",
    )  # fmt: skip


@pytest.mark.keys("SlurmUser", "StateSaveLocation")
def test_controller_switches_to_slurm_user_after_reading_key(site):
    site.expose_paths(Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
    site.write("/etc/slurm/slurm.conf", CONF.format(user="alice"))
    checked_stdout(sh(site, "slurmctld && scontrol ping && sbatch -H --wrap true"))
    pid = checked_stdout(sh(site, "pidof slurmctld")).strip()
    status = dict(line.split(":\t", 1) for line in site.read(f"/proc/{pid}/status").splitlines())
    assert status["Uid"].split() == status["Gid"].split() == ["1001"] * 4
    assert checked_stdout(sh(site, "stat -c %U /mnt/cluster/slurmctld.log /mnt/cluster/a/new/state/flurm/raft")) == (
        "alice\nalice\n"
    )
    assert "may not read" not in site.read(f"{CLUSTER_DIR}/slurmctld.log")


@thorough_only
@pytest.mark.parametrize(
    "path",
    [
        "slurmctld.pid",
        *(
            pytest.param(each, marks=thorough_only)
            for each in ("slurmd.n1.pid", "a/new/state/flurm", "spool.n1/flurmd.pid")
        ),
    ],
)
def test_user_file_locks_neither_block_start_nor_cause_stray_signals(site, path):
    """The daemons were killed, and other processes have reused their PIDs."""
    pids = checked_stdout(sh(site, "slurmctld && slurmd -N n1 && pidof slurmctld slurmd")).split()
    checked_stdout(sh(site, f"kill -KILL {' '.join(pids)}; {WAIT_FOR_EXIT.format(name='slurmctld slurmd')}"))
    locker = site.spawn(
        ["/usr/bin/python3", "-c", LOCK_FILES_SCRIPT, f"{CLUSTER_DIR}/{path}"], "/mnt/bob/locks", user="bob"
    )
    wait_for_file_text(site, "/mnt/bob/locks", "locked", timeout_s=5)
    for pid in pids:
        checked_stdout(site.run(f"echo {int(pid) - 1} > /proc/sys/kernel/ns_last_pid; sleep 600 > /dev/null 2>&1 &"))
    checked_stdout(sh(site, "slurmctld && slurmd -N n1 && scontrol ping", timeout_s=15))
    assert [site.read(f"/proc/{pid}/comm") for pid in pids] == ["sleep\n"] * 2
    checked_stdout(site.run(f"kill {' '.join(pids)}; rm /mnt/bob/locks"))
    locker.kill()


def test_symlinked_state_dir_does_not_give_root_files_to_slurm_user(site):
    site.expose_paths(Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
    site.write("/mnt/root/kept/flurm/file", "of root\n", mode=0o600)
    checked_stdout(site.run("ln -s /mnt/root/kept /mnt/bob/state", "bob"))
    conf = CONF.format(user="bob").replace("/mnt/cluster/a/new/state", "/mnt/bob/state")
    site.write("/etc/slurm/slurm.conf", conf)
    refused = sh(site, "timeout 50 slurmctld")
    assert checked_stdout(site.run("stat -c %U /mnt/root/kept/flurm /mnt/root/kept/flurm/file")) == "root\nroot\n"
    assert refused.exit == 1 and "refusing to follow the symbolic link state" in refused.stderr


@thorough_only
def test_configless_slurmd_fetches_config_from_real_slurmctld(site):
    site.write("/etc/slurm/slurm.conf", CONF.format(user="root") + "SlurmctldParameters=enable_configless\n")
    checked_stdout(site.run("mkdir -p /mnt/cluster/a/new/state && /usr/sbin/slurmctld -c"))
    checked_stdout(
        sh(site, "until scontrol ping; do sleep 0.1; done; mv /etc/slurm/slurm.conf /mnt/cluster/hidden.conf")
    )
    checked_stdout(sh(site, "slurmd --conf-server 'ctl(127.0.0.1):6817-6827' -N n1"))
    assert "enable_configless" in site.read("/run/slurm/conf/slurm.conf")
    wait_for_idle = "for i in $(seq 100); do sinfo -h -o %T | grep -q idle && exit 0; sleep 0.1; done; exit 1"
    checked_stdout(sh(site, f"export SLURM_CONF=/mnt/cluster/hidden.conf; {wait_for_idle}"))
    checked_stdout(site.run("mkdir /mnt/cluster/moved"))
    site.write("/mnt/cluster/moved/slurm.conf", site.read("/mnt/cluster/hidden.conf") + "SlurmctldPort=6917\n")
    checked_stdout(sh(site, f"kill $(cat /mnt/cluster/slurmctld.pid); {WAIT_FOR_EXIT.format(name='slurmctld')}"))
    export = "export SLURM_CONF=/mnt/cluster/moved/slurm.conf"
    checked_stdout(sh(site, f"{export}; /usr/sbin/slurmctld -f $SLURM_CONF; until scontrol ping; do sleep 0.1; done"))
    checked_stdout(
        sh(site, f"{export}; scontrol reconfigure; sbatch -o /mnt/cluster/moved.out --wait --wrap 'echo ran'")
    )
    assert site.read("/mnt/cluster/moved.out") == "ran\n"
