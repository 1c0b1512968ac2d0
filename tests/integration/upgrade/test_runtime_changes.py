"""Changes made with `scontrol` survive upgrades from the real earlier releases, unless the files were edited."""

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.bridge import configure, runtime_changes
from flurm.bridge.released_fields import for_machine_version
from flurm.config import load
from flurm.core import commands as c
from flurm.core import snapshot, versions
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from tests.support.faults.daemons import Daemons
from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    FIRST_RELEASE,
    PACKAGES,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    SECOND_RELEASE,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

pytestmark = pytest.mark.old_machine_version

SITE = """\
ClusterName=site
SlurmctldHost=localhost
RequeueExit=7
NodeName=n[1-2] CPUs=4 RealMemory=1000 CoreSpecCount=1
PartitionName=debug Nodes=ALL Default=YES MaxTime=10 MaxCPUsPerSocket=2 SuspendTime=INFINITE
PartitionName=spare Nodes=n2
"""
TOML = """\
[flurm]
disable_root_jobs = true
embedded_node = true
slurmd = { node_name = "n2", partitions = ["debug"] }
nodes = [{ name = "n1" }]
partitions = [{ name = "debug", nodes = "n1" }]
"""
WRITE_SNAPSHOTS = """
import json, sys
from flurm.config import ConfigError, load
from flurm.core import commands as c, snapshot
from flurm.core.apply import apply

try:
    from flurm.bridge.configure import build_configure_command
    from flurm.core.versions import VERSIONS, switch_version
except ImportError:  # The earlier releases use other names.
    from flurm.bridge.configure import command as build_configure_command
    from flurm.core.machine import VERSIONS, switch as switch_version

found = {}
for path in sys.argv[1:]:
    try:
        config = load(path) if path.endswith(".toml") else load(None, overrides={"slurm_conf": path})
    except ConfigError:
        continue
    cluster = switch_version(snapshot.Cluster(), max(VERSIONS))
    cluster = apply(cluster, build_configure_command(config, now_s=1, keep_changes=True)).cluster
    for name in cluster.partitions:
        cluster = apply(cluster, c.UpdatePartition(now_s=2, user_id=0, name=name, changes={"max_time_min": 77})).cluster
    try:
        found[path] = snapshot.dump(cluster).hex()
    except OverflowError:  # The first release cannot write more than 64 nodes.
        continue
print(json.dumps(found))
"""


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    return {
        commit: unpack_release(tmp_path_factory.mktemp(commit), commit) for commit in (FIRST_RELEASE, SECOND_RELEASE)
    }


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    return write_slurm_conf(tmp_path_factory.mktemp("site"), SITE)


@pytest.fixture(scope="module")
def states(releases, site):
    """Return the state that each release writes for many configurations, after setting MaxTime=77 everywhere."""
    site.with_name("flurm.toml").write_text(TOML)
    paths = [site, site.with_name("flurm.toml"), *sorted((CURRENT_SOURCE / "tests/data/slurmconf").glob("*.conf"))]
    return {commit: states_written_by(release_dir, paths) for commit, release_dir in releases.items()}


def states_written_by(release_dir, paths):
    output = subprocess.check_output([*pythonpath_prefix(release_dir), sys.executable, "-c", WRITE_SNAPSHOTS, *paths])
    return {Path(path): snapshot.load(bytes.fromhex(data)) for path, data in json.loads(output).items()}


def write_slurm_conf(directory, text):
    (directory / "slurm.conf").write_text(text)
    return directory / "slurm.conf"


def load_config(path):
    return load(path) if path.suffix == ".toml" else load(None, overrides={"slurm_conf": str(path)})


def restart(cluster, path):
    """Return the state after a controller of the current release starts with the configuration at `path`."""
    cluster, config = versions.switch_version(cluster, versions.OLDEST_LIVE_VERSION), load_config(path)
    command = runtime_changes.preserve(
        configure.build_configure_command(config, now_s=3, keep_changes=True), config, cluster
    )
    return apply(cluster, c.decode(c.encode(for_machine_version(command, cluster.machine_version)))).cluster


def state_with_runtime_change(path):
    """Return a state built by the current code, with MaxTime=77 set at run time on partition debug."""
    cluster = restart(versions.switch_version(Cluster(), max(versions.VERSIONS)), path)
    return apply(cluster, c.UpdatePartition(now_s=2, user_id=0, name="debug", changes={"max_time_min": 77})).cluster


@thorough_only
@pytest.mark.parametrize("commit", [FIRST_RELEASE, SECOND_RELEASE])
def test_partition_changes_survive_the_upgrade_and_later_restarts(states, commit):
    assert len(states[commit]) > 20
    for path, stored in states[commit].items():
        cluster = restart(restart(versions.switch_version(restart(stored, path), 3), path), path)
        limits = {name: partition.max_time_min for name, partition in cluster.partitions.items()}
        assert limits == dict.fromkeys(stored.partitions, 77), path


@thorough_only
def test_a_leader_of_the_second_release_computes_the_same_generation(states):
    for path, stored in states[SECOND_RELEASE].items():
        assert (
            configure.prepare_config(load_config(path)).fingerprint.split("/")[0] == stored.fingerprint.split("/")[0]
        ), path


@thorough_only
@pytest.mark.parametrize("commit", [FIRST_RELEASE, SECOND_RELEASE])
def test_a_deleted_partition_stays_deleted(states, site, commit):
    cluster = apply(states[commit][site], c.DeletePartition(now_s=2, user_id=0, name="spare")).cluster
    assert list(restart(restart(cluster, site), site).partitions) == ["debug"]


@thorough_only
@pytest.mark.parametrize("keys", ["max_time = 10, default_time = 20", 'resume_timeout = "2:30"'])
def test_changes_survive_if_an_untouched_file_is_parsed_differently(releases, tmp_path, keys):
    path = tmp_path / "flurm.toml"
    path.write_text(f'[flurm]\nnodes = [{{ name = "n1" }}]\npartitions = [{{ name = "debug", {keys} }}]\n')
    stored = states_written_by(releases[FIRST_RELEASE], [path])[path].with_(configured_s=int(path.stat().st_mtime) + 1)
    assert restart(stored, path).partitions["debug"].max_time_min == 77


@pytest.fixture(scope="module")
def release_0_3_0(tmp_path_factory):
    return unpack_release(tmp_path_factory.mktemp(RELEASE_0_3_0), RELEASE_0_3_0)


@thorough_only
@pytest.mark.parametrize(
    ("lines", "expected_min"),
    [
        ("", None),
        ('partitions = [{ name = "debug" }]', 43200),
        ("default_time_limit = 60", 60),
        ('partitions = [{ name = "debug", default_time = 60 }]', 60),
    ],
)
def test_upgrade_drops_only_the_built_in_time_limit_and_keeps_changes(release_0_3_0, tmp_path, lines, expected_min):
    path = tmp_path / "flurm.toml"
    path.write_text(f'[flurm]\nstate_dir = "state"\nnodes = [{{ name = "n1" }}]\n{lines}\n')
    stored = states_written_by(release_0_3_0, [path])[path]
    upgraded = restart(stored, path)
    assert upgraded.partitions["debug"] == stored.partitions["debug"].with_(default_time_min=expected_min)


@thorough_only
@pytest.mark.parametrize("lost_mib", [0, 1])
@pytest.mark.parametrize("lines", ["", "proportional_defaults = true"])
@pytest.mark.parametrize("commit", [RELEASE_0_4_0, RELEASE_0_5_0])
def test_single_machine_of_an_earlier_release_keeps_changes_also_with_new_hardware(
    tmp_path, monkeypatch, commit, lines, lost_mib
):
    path = tmp_path / "flurm.toml"
    path.write_text(f'[flurm]\nstate_dir = "state"\n{lines}\n')
    stored = states_written_by(unpack_release(tmp_path, commit), [path])[path]
    (before,) = stored.nodes.values()
    monkeypatch.setattr("flurm.config.machine.total_memory", lambda: before.real_memory_mib - lost_mib << 20)
    upgraded = restart(versions.switch_version(restart(stored, path), versions.NEWEST_VERSION), path)
    assert upgraded.partitions["debug"].max_time_min == 77
    assert upgraded.nodes[before.name].real_memory_mib == before.real_memory_mib - lost_mib


@thorough_only
def test_keys_that_the_first_release_ignored_take_effect(states, site):
    cluster = restart(states[FIRST_RELEASE][site], site)
    assert cluster.partitions["debug"].max_cpus_per_socket == 2
    assert cluster.nodes["n1"].job_cpus == 3
    assert cluster.settings.requeue_exit == (7,)


@thorough_only
@pytest.mark.parametrize("commit", [FIRST_RELEASE, SECOND_RELEASE])
def test_a_partition_edited_during_the_upgrade_follows_the_file(states, site, commit, tmp_path):
    edited = write_slurm_conf(tmp_path, SITE.replace("MaxTime=10", "MaxTime=20"))
    assert restart(states[commit][site], edited).partitions["debug"].max_time_min == 20


@pytest.mark.parametrize(("old", "new"), [("RequeueExit=7", "RequeueExit=8"), ("CPUs=4", "CPUs=8"), ("=n2", "=n1")])
def test_an_edit_discards_changes_at_a_restart(tmp_path, old, new):
    cluster = state_with_runtime_change(write_slurm_conf(tmp_path, SITE))
    assert restart(cluster, write_slurm_conf(tmp_path, SITE.replace(old, new))).partitions["debug"].max_time_min == 10


@pytest.mark.parametrize(
    "line",
    [
        "EnforcePartLimits=NO\nMaxArraySize=1001\nMinJobAge=300\nMailProg=/bin/mail\nMaxMemPerNode=0\nJobRequeue=1",
        "SelectTypeParameters=CR_Core_Memory\nResumeTimeout=60\nMaxBatchRequeue=5\nDefMemPerNode=0\nMCSPlugin=mcs/none",
        "NodeName=DEFAULT State=UNKNOWN Weight=1 Port=6818 TmpDisk=0 Boards=1 MemSpecLimit=0",
        "PartitionName=DEFAULT State=UP OverSubscribe=NO AllowGroups=ALL MaxNodes=UNLIMITED MinNodes=0 DefCpuPerGPU=0",
    ],
)
def test_stating_defaults_is_not_an_edit(tmp_path, line):
    cluster = state_with_runtime_change(write_slurm_conf(tmp_path, SITE))
    assert restart(cluster, write_slurm_conf(tmp_path, f"{line}\n{SITE}")).partitions["debug"].max_time_min == 77


def test_the_previous_release_decodes_the_command_of_its_machine_version(site, tmp_path):
    command = configure.build_configure_command(load_config(site), now_s=1, keep_changes=True)
    script = "import sys; from flurm.core.commands import decode; decode(sys.stdin.buffer.read())"
    decode = [*pythonpath_prefix(unpack_release(tmp_path, RELEASE_0_5_0)), sys.executable, "-c", script]
    assert subprocess.run(decode, input=c.encode(for_machine_version(command, 9)), check=False).returncode == 0


@thorough_only
def test_other_fields_and_other_derived_settings_are_not_an_edit(site, tmp_path):
    for package in PACKAGES:
        shutil.copytree(CURRENT_SOURCE / package, tmp_path / package)
    for file, old, new in (
        ("config/records.py", "    hidden: bool = False\n", "    hidden: bool = False\n    color: int = 1\n"),
        ("core/records/nodes.py", "    hidden: bool = False\n", "    hidden: bool = False\n    color: int = 1\n"),
        ("bridge/configure.py", "=config.kill_wait,", "=config.kill_wait + 1,"),
    ):
        source = tmp_path / "flurm" / file
        assert old in source.read_text()
        source.write_text(source.read_text().replace(old, new))
    cluster = restart(restart(states_written_by(tmp_path, [site])[site], site), site)
    assert (cluster.partitions["debug"].max_time_min, cluster.settings.kill_wait_s) == (77, 30)


@thorough_only
@pytest.mark.parametrize("commit", [FIRST_RELEASE, SECOND_RELEASE])
@pytest.mark.parametrize("source", ["state", "backup"])
def test_a_controller_opens_the_data_of_an_earlier_release_with_all_changes(releases, commit, source):
    cluster = Daemons(
        command_prefix=pythonpath_prefix(releases[commit]), embedded_node=False, select_type_parameters="CR_Core,CR_LLN"
    )
    cluster.config.write_text(cluster.config.read_text() + '[[flurm.nodes]]\nname = "n1"\naddress = "127.0.0.1"\n')

    def run(args):
        command = [*cluster.command_prefix, f"FLURM_CONF={cluster.config}", sys.executable, "-m", "flurm.cli.main"]
        return subprocess.check_output([*command, *args.split()], text=True)

    with cluster:
        run("scontrol update partitionname=debug maxtime=77 state=drain")
        cluster.run("scontrol", "create", "partitionname=extra", "nodes=n1", "maxtime=5").check_returncode()
        run("scontrol update nodename=n1 weight=9")
        if source == "backup":
            run(f"backup create {cluster.directory}/backup.tar.gz")
        cluster.kill_controller()
        cluster.command_prefix = pythonpath_prefix(CURRENT_SOURCE)
        if source == "backup":
            shutil.rmtree(cluster.state_dir)
            run(f"backup restore {cluster.directory}/backup.tar.gz")
        cluster.start()
        assert sorted(run("sinfo -h -o %R/%a/%l/%w").split()) == ["debug/drain/1:17:00/9", "extra/up/5:00/9"]


@thorough_only
@pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))
def test_changes_survive_while_leadership_alternates_between_releases(tmp_path):
    previous = unpack_release(tmp_path, RELEASE_0_5_0)

    class UpgradingCluster(HaCluster):
        def start(self, name, release_dir=previous):
            super().start(name, release_dir)

    def upgrade(name):
        three.kill(name, signal.SIGTERM)
        three.start(name, CURRENT_SOURCE)
        three.wait_for_leader()

    def make_leader(name):
        three.wait_until(f"{name} serves clients", lambda: three.is_serving(name))
        if (leader := three.wait_for_leader()) != name:
            three.flurm(f"cluster transfer-leadership --config {three.config_path(leader)} {name}")
        assert three.command("cd /tmp; sbatch --parsable -H -t 1 --wrap true")

    with UpgradingCluster() as three:
        three.command("scontrol update partitionname=debug maxtime=77")
        upgrade("c1")
        for name in ("c1", "c2", "c1"):
            make_leader(name)
            assert three.command("sinfo -h -p debug -o %l") == "1:17:00"
        three.command("scontrol reconfigure && scontrol update partitionname=debug maxtime=78")
        for name in ("c2", "c1"):
            make_leader(name)
            assert three.command("sinfo -h -p debug -o %l") == "1:18:00"
        upgrade("c2")
        upgrade("c3")
        three.wait_until(
            "the newest version is active", lambda: three.status("c1").get("machine_version") == versions.NEWEST_VERSION
        )
        three.wait_until(
            "the leader has stored its fingerprint",
            lambda: {member["configuration"] for member in three.status("c1").get("members", ())} == {"same"},
        )
        assert three.command("sinfo -h -p debug -o %l") == "1:18:00"
