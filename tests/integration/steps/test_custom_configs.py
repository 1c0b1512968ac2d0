"""Step tests that need their own slurm.conf and have no golden file, being host-dependent or flurmd-only."""

import re

import pytest

from tests.support.slurm.cluster import RELEASES, RealCluster
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
AFFINITY_CONF = ("TaskPlugin=task/affinity", "SlurmdParameters=shutdown_on_reboot")
BIND_OPTIONS = (
    "--cpu-bind=v,map_cpu:1,0", "--cpu-bind=v,mask_cpu:0x3,0x1", "--cpu-bind=none",
    "--mem-bind=v,map_mem:0", "--mem-bind=v,prefer,mask_mem:0x1",
)  # fmt: skip
EXTRA_BIND_OPTIONS = {"22.05": ("--mem-bind=v,local",)}
"""slurmd 24.11 fails with this option on some hosts."""


def require_release(release):
    if reason := skip_reason(release):
        pytest.skip(reason)


def collect_bindings(cluster, release):
    """Return the tasks' output for each binding option, without the label and host name of binding lines."""
    options = BIND_OPTIONS + EXTRA_BIND_OPTIONS.get(release, ())
    probe = "sh -c 'grep Cpus_allowed_list /proc/self/status; head -n1 /proc/self/numa_maps | cut -d\" \" -f2'"
    with cluster:
        results = {option: cluster.client(f"srun -Q -w n1 -n2 -l {option} {probe} 2>&1", "alice") for option in options}
    return {
        option: sorted(re.sub(r"\[\d+\]|\d: (?=cpu-bind)|- \w+,", "", result.stdout).splitlines())
        for option, result in results.items()
    }


@pytest.mark.parametrize("release", RELEASES)
def test_cpus_and_memory_are_bound_as_under_slurmctld(release):
    require_release(release)
    expected = collect_bindings(RealCluster(release, AFFINITY_CONF), release)
    assert all("Cpus_allowed" in str(lines) for lines in expected.values())
    for slurmd in (False, True):
        assert collect_bindings(FlurmCluster(release, AFFINITY_CONF, slurmd), release) == expected


def test_swait_is_owner_only_even_if_node_does_not_know_job_yet():
    require_release("26.05")
    with FlurmCluster("26.05", ("SlurmctldParameters=enable_stepmgr",)) as cluster:
        cluster.client("salloc -Q -w n[1-2] --no-shell", "alice")
        as_owner, as_other = (cluster.client("swait $(squeue -h -o %i)", user) for user in ("alice", "bob"))
    assert as_owner.exit == 0, as_owner
    assert as_other.exit and "Invalid user id" in as_other.stderr, as_other


def test_swait_waits_for_running_and_queued_steps_on_any_node():
    require_release("26.05")
    # This srun occasionally hangs in its own threads after submitting its step and closing the connection.
    script = """
        queue() { timeout -s KILL 8 srun --async "$@" || [ $? = 137 ]; }
        for i in 1 2 3; do queue -w n2 -N1 -n1 -o none sh -c "sleep 0.3; echo $i >> log"; done > /dev/null
        swait && cat log && swait -Q
        queue -K sh -c "[ \\$SLURM_PROCID = 0 ] && sleep 60" > /dev/null; swait --timeout 20
    """
    with FlurmCluster("26.05", ("SlurmctldParameters=enable_stepmgr", "PrologFlags=Contain")) as cluster:
        result = cluster.client(f"salloc -Q -w n[1-2] sh -ec '{script}'", "alice")
    assert (result.stdout, result.exit) == ("1\n2\n3\n", 0), result


def test_x11_display_is_private_and_closes_with_job():
    require_release("22.05")
    with FlurmCluster("22.05", ("PrologFlags=X11", "ProctrackType=proctrack/pgid")) as cluster:
        server = "import socket; s = socket.create_server(('127.0.0.1', 6007))\n"
        server += "while c := s.accept()[0]: c.sendall(c.recv(9)); c.close()"
        cluster.sandbox.spawn(["python3", "-c", server], "/dev/null")
        begin = "DISPLAY=localhost:7 srun --x11 sh -c 'touch up; sleep 60' >/dev/null 2>&1"
        cluster.client(f"xauth add localhost:7 . 0011; {begin} & until [ -e up ]; do sleep 0.05; done", "alice")
        connect = "exec 3<>/dev/tcp/127.0.0.1/6020; echo knock >&3; cat <&3"
        assert [cluster.client(connect, user).stdout for user in ("alice", "bob")] == ["knock\n", ""]
        cluster.client("scancel -u alice")
        cluster.wait_until_idle()
        assert "refused" in cluster.client(connect, "alice").stderr


@thorough_only
@pytest.mark.keys("LaunchParameters.srun_exclusive_allocation")
def test_exclusive_step_gets_all_cpus_unless_it_is_exact():
    require_release("22.05")
    with FlurmCluster("22.05", ("LaunchParameters=srun_exclusive_allocation",)) as cluster:
        cluster.client("mount -t tmpfs tmpfs /etc/munge")
        srun = f"salloc -N1 -n2 {PROGRAMS}/flurm srun -n1 --exclusive"
        results = [cluster.client(f"{srun} {option} printenv SLURM_CPUS_ON_NODE") for option in ("", "--exact")]
        assert [result.stdout for result in results] == ["2\n", "1\n"], results


@pytest.mark.keys("LaunchParameters.test_exec")
def test_test_exec_rejects_unexecutable_program_before_allocation():
    require_release("22.05")
    with FlurmCluster("22.05", ("LaunchParameters=test_exec",)) as cluster:
        # Otherwise FLURM's commands, run as root, would use the host's MUNGE key.
        cluster.client("mount -t tmpfs tmpfs /etc/munge")
        for program in ("nowhere", "./true", "/etc/passwd", "/etc"):
            result = cluster.client(f"{PROGRAMS}/flurm srun {program}")
            assert (result.stderr, result.exit) == (f"srun: fatal: Can not execute {program}\n", 1)
        assert cluster.client("squeue -h -t all").stdout == ""
        for args in ("true", "-D /usr/bin ./true", "-D /usr bin/true"):
            assert cluster.client(f"{PROGRAMS}/flurm srun {args}").exit == 0, args


def test_asynchronous_step_gets_reserved_ports():
    require_release("26.05")
    script = "timeout -s KILL 8 srun --async -o ports printenv SLURM_STEP_RESV_PORTS > /dev/null; swait -Q; cat ports"
    conf = ("SlurmctldParameters=enable_stepmgr", "PrologFlags=Contain", "MpiParams=ports=12000-12001")
    with FlurmCluster("26.05", conf) as cluster:
        result = cluster.client(f"salloc -Q --resv-ports=2 sh -c '{script}'", "alice")
    assert result.stdout == "12000-12001\n", result
