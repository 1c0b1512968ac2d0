"""The same program of an ordinary user on Slurm of each release, and on FLURM whose nodes are machines of their own."""

import os
import sys
from pathlib import Path

import pytest

import flurm
from tests.api import manual
from tests.slurm.cluster import ALL_RELEASES, RealCluster
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import Outcome, Sandbox
from tests.slurm.test_clients import why_not
from tests.steps.site import LOCAL, Site
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

PYTHON = (PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
ON_TWO_NODES = """
import os, flurm
def where(_):
    import time; time.sleep(0.01)
    return os.environ["SLURM_JOB_ID"], os.environ["SLURMD_NODENAME"]
with flurm.Executor(nodes=2, ntasks=2, **OPTIONS) as executor:
    places = set()
    while len(places) < 2:
        places |= set(executor.map(where, range(20)))
assert len({job for job, _ in places}) == 1, places
"""
ON_SLURM = """
import flurm
assert len(flurm.Cluster("/etc/slurm/slurm.conf").nodes()) == 4
job = flurm.submit("echo $WORD; sleep 100", gpus=1, cpus=2, mem=300, env={"WORD": "here"}, time=5)
assert next(job.follow()) == "here\\n"
info = job.info()
assert (info.state, info.user, info.cpus, info.mem_mib, info.gpus) == ("RUNNING", "alice", 2, 300, 1), info
(node,) = (each for each in flurm.nodes() if each.name in info.nodes)
assert (node.state, node.cpus_used, node.mem_used_mib, node.gpus, node.gpus_used) == ("ALLOCATED", 2, 300, 1, 1), node
assert flurm.jobs(user="alice", state="R") == [job.info()]
job.cancel()
assert (job.wait() > 0, job.state) == (True, "CANCELLED")
job.cancel()
assert flurm.submit("exit 3").wait() == 3
for attempt, error in [
    (lambda: flurm.cancel(70000), flurm.Refused), (lambda: flurm.job(5).wait(), flurm.NoSuchJob),
    (lambda: flurm.submit("true", gpus=9, nodes=1), flurm.Refused),
]:
    try:
        attempt()
    except flurm.Error as raised:
        assert type(raised) is error, raised
    else:
        raise AssertionError(error)
"""


class SlurmWithGpus(RealCluster):
    def start(self):
        self.sandbox.run("mknod /mnt/cluster/gpu0 c 1 3")
        self.sandbox.write("/etc/slurm/gres.conf", "Name=gpu File=/mnt/cluster/gpu0\n")
        conf = self.sandbox.read("/etc/slurm/slurm.conf").replace("State=UNKNOWN", "Gres=gpu:1 State=UNKNOWN")
        self.sandbox.write("/etc/slurm/slurm.conf", f"GresTypes=gpu\n{conf}")
        if self.foreign:
            self.show_python_in_the_root()
        super().start()

    def lay_the_systems_python_over(self, usr):
        """Its program, its library, and what it is linked with where that root lacks it."""
        program, layer = Path(sys.executable).resolve(), "/mnt/cluster/python"
        script = f"""set -e; mkdir {layer}
        cp -rP --parents {program} /usr/bin/python3 {Path(os.__file__).parent} {layer}
        for each in $(ldd {program} | grep -o '/lib/[^ ]*'); do
            [ -e {usr}$each ] || cp --parents /usr$each {layer}
        done
        mount -t overlay overlay -o lowerdir={layer}/usr:{usr} {usr}"""
        assert self.sandbox.run(script) == Outcome("", "", 0)

    def show_python_in_the_root(self):
        """Jobs run in the root of their release. The ways there are made in memory, and gone with the sandbox."""
        root = self.sandbox.foreign_root
        places = sorted({Path(sys.prefix), Path(sys.base_prefix), Path(flurm.__file__).parents[1]})
        if Path("/usr") in places:
            places.remove(Path("/usr"))
            self.lay_the_systems_python_over(f"{root}/usr")
        ways = [(it, *it.parents[:-1]) for it in places]
        nearest = {next((it for it in way if Path(f"{root}{it}").exists()), way[-1]) for way in ways}
        lines = [f"mkdir -p {root}{way}; mount -t tmpfs -o mode=755 tmpfs {root}{way}" for way in sorted(nearest)]
        lines += [f"mkdir -p {root}{it}; mount --bind {it} {root}{it}" for it in places]
        assert self.sandbox.run("; ".join(["set -e", *lines])) == Outcome("", "", 0)


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_on_slurm(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with SlurmWithGpus(release) as slurm:
        box = slurm.sandbox
        box.open_to_others(*PYTHON)
        assert slurm.client("sbatch --parsable --hold --wrap true", "bob").stdout == "70000\n"
        program = "\n".join([ON_SLURM, manual.PROGRAM, "OPTIONS = {}", ON_TWO_NODES])
        assert box.run([sys.executable, "-c", program], "alice", timeout_s=300) == Outcome("", "", 0)
        assert box.run(f"{PROGRAMS}/flurm run echo typed", "alice") == Outcome("typed\n", "", 0)


def test_on_nodes_that_share_no_files_with_the_program():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    program = (
        f"OPTIONS = {{'chdir': {LOCAL!r}}}\n{ON_TWO_NODES}\n"
        "job = flurm.submit('hostname', nodelist='n2', **OPTIONS)\n"
        "hosts = flurm.map(lambda _: os.uname().nodename, [1], nodelist='n1', address='ctl', **OPTIONS)\n"
        "print(job.wait(), job.output(), hosts)"
    )
    with Site() as site:
        assert site.run([sys.executable, "-c", program], "alice", timeout_s=300) == Outcome("0 n2\n ['n1']\n", "", 0)


def test_a_cluster_for_tests_needs_no_name_no_home_and_no_short_path():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    line = 'id -u; echo echo shell | "$0" -m flurm.cli.main salloc -Q; "$0" -m flurm.cli.main drain'
    program = (
        "import flurm, os, sys, tempfile\nos.setgid(54321); os.setuid(54321); os.environ.clear()\n"
        "long = tempfile.TemporaryDirectory('too long ' * 15, dir='/tmp')\n"
        "os.environ['TMPDIR'] = long.name; os.chdir(long.name)\n"
        f"with flurm.testing.cluster(): print(*flurm.submit(['sh', '-c', {line!r}, sys.executable]).follow(), sep='')"
    )
    with Sandbox(munged=False) as box:
        box.open_to_others(*PYTHON)
        done = box.run([sys.executable, "-c", program], "root", timeout_s=300)
    assert done == Outcome("54321\nshell\nthe cluster now rejects new jobs: drained (by uid 54321)\n\n", "", 0)


def test_a_cluster_for_tests_needs_neither_root_nor_munge():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    program = "import flurm\nwith flurm.testing.cluster(): print(*flurm.submit('id -un').follow(), end='')"
    with Sandbox(munged=False) as box:
        box.open_to_others(*PYTHON)
        assert box.run([sys.executable, "-c", program], "alice", timeout_s=300) == Outcome("alice\n", "", 0)
