"""Tests of the API as an ordinary user on each Slurm release, and on FLURM with nodes on separate hosts."""

import os
import sys
from pathlib import Path

import pytest

import flurm
from tests.support.api import doc_examples
from tests.support.slurm.cluster import ALL_RELEASES, RealCluster
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CommandResult, Sandbox
from tests.support.steps.two_node_cluster import LOCAL_DIR, TwoNodeCluster
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

PYTHON_PATHS = (PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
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
    """A real Slurm cluster with one fake GPU per node, whose jobs can run this Python interpreter."""

    def start(self):
        self.sandbox.run("mknod /mnt/cluster/gpu0 c 1 3")
        self.sandbox.write("/etc/slurm/gres.conf", "Name=gpu File=/mnt/cluster/gpu0\n")
        conf = self.sandbox.read("/etc/slurm/slurm.conf").replace("State=UNKNOWN", "Gres=gpu:1 State=UNKNOWN")
        self.sandbox.write("/etc/slurm/slurm.conf", f"GresTypes=gpu\n{conf}")
        if self.foreign:
            self.mount_python_in_root()
        super().start()

    def overlay_system_python(self, usr):
        """Overlay the system Python's executable, standard library and missing shared libraries on `usr`."""
        program, layer = Path(sys.executable).resolve(), "/mnt/cluster/python"
        script = f"""set -e; mkdir {layer}
        cp -rP --parents {program} /usr/bin/python3 {Path(os.__file__).parent} {layer}
        for each in $(ldd {program} | grep -o '/lib/[^ ]*'); do
            [ -e {usr}$each ] || cp --parents /usr$each {layer}
        done
        mount -t overlay overlay -o lowerdir={layer}/usr:{usr} {usr}"""
        assert self.sandbox.run(script) == CommandResult("", "", 0)

    def mount_python_in_root(self):
        """Make Python and FLURM visible in the release's root file system, where jobs run.

        The mount points are created on tmpfs and disappear with the sandbox.
        """
        root = self.sandbox.foreign_root
        directories = sorted({Path(sys.prefix), Path(sys.base_prefix), Path(flurm.__file__).parents[1]})
        if Path("/usr") in directories:
            directories.remove(Path("/usr"))
            self.overlay_system_python(f"{root}/usr")
        ancestries = [(path, *path.parents[:-1]) for path in directories]
        nearest = {next((path for path in entry if Path(f"{root}{path}").exists()), entry[-1]) for entry in ancestries}
        lines = [f"mkdir -p {root}{entry}; mount -t tmpfs -o mode=755 tmpfs {root}{entry}" for entry in sorted(nearest)]
        lines += [f"mkdir -p {root}{path}; mount --bind {path} {root}{path}" for path in directories]
        assert self.sandbox.run("; ".join(["set -e", *lines])) == CommandResult("", "", 0)


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_api_works_on_real_slurm(release):
    if reason := skip_reason(release):
        pytest.skip(reason)
    with SlurmWithGpus(release) as slurm:
        sandbox = slurm.sandbox
        sandbox.expose_paths(*PYTHON_PATHS)
        assert slurm.client("sbatch --parsable --hold --wrap true", "bob").stdout == "70000\n"
        program = "\n".join([ON_SLURM, doc_examples.PROGRAM, "OPTIONS = {}", ON_TWO_NODES])
        assert sandbox.run([sys.executable, "-c", program], "alice", timeout_s=300) == CommandResult("", "", 0)
        assert sandbox.run(f"{PROGRAMS}/flurm run echo typed", "alice") == CommandResult("typed\n", "", 0)


def test_api_works_without_shared_file_system():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    program = (
        f"OPTIONS = {{'chdir': {LOCAL_DIR!r}}}\n{ON_TWO_NODES}\n"
        "job = flurm.submit('hostname', nodelist='n2', **OPTIONS)\n"
        "hosts = flurm.map(lambda _: os.uname().nodename, [1], nodelist='n1', address='ctl', **OPTIONS)\n"
        "print(job.wait(), job.output(), hosts)"
    )
    with TwoNodeCluster() as site:
        assert site.run([sys.executable, "-c", program], "alice", timeout_s=300) == CommandResult(
            "0 n2\n ['n1']\n", "", 0
        )


def test_testing_cluster_works_without_user_name_home_or_short_tmpdir():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    line = 'id -u; echo echo shell | "$0" -m flurm.cli.main salloc -Q; "$0" -m flurm.cli.main drain'
    program = (
        "import flurm, os, sys, tempfile\nos.setgid(54321); os.setuid(54321); os.environ.clear()\n"
        "long = tempfile.TemporaryDirectory('too long ' * 15, dir='/tmp')\n"
        "os.environ['TMPDIR'] = long.name; os.chdir(long.name)\n"
        f"with flurm.testing.cluster(): print(*flurm.submit(['sh', '-c', {line!r}, sys.executable]).follow(), sep='')"
    )
    with Sandbox(munged=False) as sandbox:
        sandbox.expose_paths(*PYTHON_PATHS)
        result = sandbox.run([sys.executable, "-c", program], "root", timeout_s=300)
    assert result == CommandResult("54321\nshell\nthe cluster now rejects new jobs: drained (by uid 54321)\n\n", "", 0)


def test_testing_cluster_needs_neither_root_nor_munge():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    program = "import flurm\nwith flurm.testing.cluster(): print(*flurm.submit('id -un').follow(), end='')"
    with Sandbox(munged=False) as sandbox:
        sandbox.expose_paths(*PYTHON_PATHS)
        assert sandbox.run([sys.executable, "-c", program], "alice", timeout_s=300) == CommandResult("alice\n", "", 0)
