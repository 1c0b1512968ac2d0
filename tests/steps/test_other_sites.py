"""What takes a slurm.conf of its own, and cannot be recorded: it depends on the machine, or is flurmd's alone."""

import re

import pytest

from tests.slurm.cluster import RELEASES, RealCluster
from tests.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
BINDS = ("TaskPlugin=task/affinity", "SlurmdParameters=shutdown_on_reboot")
WISHES = (
    "--cpu-bind=v,map_cpu:1,0", "--cpu-bind=v,mask_cpu:0x3,0x1", "--cpu-bind=none",
    "--mem-bind=v,map_mem:0", "--mem-bind=v,prefer,mask_mem:0x1",
)  # fmt: skip
ALSO = {"22.05": ("--mem-bind=v,local",)}
"""slurmd 24.11 fails at it on some machines."""


def need(release):
    if reason := why_not(release):
        pytest.skip(reason)


def bound(cluster, release):
    """What tasks say, but for the label and the host name of the line about a binding."""
    wishes = WISHES + ALSO.get(release, ())
    look = "sh -c 'grep Cpus_allowed_list /proc/self/status; head -n1 /proc/self/numa_maps | cut -d\" \" -f2'"
    with cluster:
        said = {wish: cluster.client(f"srun -Q -w n1 -n2 -l {wish} {look} 2>&1", "alice") for wish in wishes}
    return {
        wish: sorted(re.sub(r"\[\d+\]|\d: (?=cpu-bind)|- \w+,", "", each.stdout).splitlines())
        for wish, each in said.items()
    }


@pytest.mark.parametrize("release", RELEASES)
def test_cpus_and_memory_are_bound_as_under_slurmctld(release):
    need(release)
    expected = bound(RealCluster(release, BINDS), release)
    assert all("Cpus_allowed" in str(said) for said in expected.values())
    for slurmd in (False, True):
        assert bound(FlurmCluster(release, BINDS, slurmd), release) == expected


def test_swait_is_for_the_owner_also_at_a_node_that_has_not_heard_of_his_job():
    need("26.05")
    with FlurmCluster("26.05", ("SlurmctldParameters=enable_stepmgr",)) as cluster:
        cluster.client("salloc -Q -w n[1-2] --no-shell", "alice")
        his, anothers = (cluster.client("swait $(squeue -h -o %i)", user) for user in ("alice", "bob"))
    assert his.exit == 0, his
    assert anothers.exit and "Invalid user id" in anothers.stderr, anothers


def test_swait_waits_for_steps_that_run_or_are_queued_also_off_the_first_node():
    need("26.05")
    # Now and then this srun hangs among its own threads, when it has handed its step over and closed the connection.
    script = """
        queue() { timeout -s KILL 8 srun --async "$@" || [ $? = 137 ]; }
        for i in 1 2 3; do queue -w n2 -N1 -n1 -o none sh -c "sleep 0.3; echo $i >> log"; done > /dev/null
        swait && cat log && swait -Q
        queue -K sh -c "[ \\$SLURM_PROCID = 0 ] && sleep 60" > /dev/null; swait --timeout 20
    """
    with FlurmCluster("26.05", ("SlurmctldParameters=enable_stepmgr", "PrologFlags=Contain")) as cluster:
        done = cluster.client(f"salloc -Q -w n[1-2] sh -ec '{script}'", "alice")
    assert (done.stdout, done.exit) == ("1\n2\n3\n", 0), done


def test_a_display_is_its_users_alone_and_ends_with_its_job():
    need("22.05")
    with FlurmCluster("22.05", ("PrologFlags=X11", "ProctrackType=proctrack/pgid")) as cluster:
        server = "import socket; s = socket.create_server(('127.0.0.1', 6007))\n"
        server += "while c := s.accept()[0]: c.sendall(c.recv(9)); c.close()"
        cluster.sandbox.spawn(["python3", "-c", server], "/dev/null")
        begin = "DISPLAY=localhost:7 srun --x11 sh -c 'touch up; sleep 60' >/dev/null 2>&1"
        cluster.client(f"xauth add localhost:7 . 0011; {begin} & until [ -e up ]; do sleep 0.05; done", "alice")
        knock = "exec 3<>/dev/tcp/127.0.0.1/6020; echo knock >&3; cat <&3"
        assert [cluster.client(knock, user).stdout for user in ("alice", "bob")] == ["knock\n", ""]
        cluster.client("scancel -u alice")
        cluster.await_idle()
        assert "refused" in cluster.client(knock, "alice").stderr


@pytest.mark.keys("LaunchParameters.test_exec")
def test_our_srun_asks_for_no_job_whose_program_it_cannot_execute():
    need("22.05")
    with FlurmCluster("22.05", ("LaunchParameters=test_exec",)) as cluster:
        cluster.client("mount -t tmpfs tmpfs /etc/munge")  # root's own commands would take this machine's key
        for program in ("nowhere", "./true", "/etc/passwd", "/etc"):
            done = cluster.client(f"{PROGRAMS}/flurm srun {program}")
            assert (done.stderr, done.exit) == (f"srun: fatal: Can not execute {program}\n", 1)
        assert cluster.client("squeue -h -t all").stdout == ""
        for words in ("true", "-D /usr/bin ./true", "-D /usr bin/true"):
            assert cluster.client(f"{PROGRAMS}/flurm srun {words}").exit == 0, words
