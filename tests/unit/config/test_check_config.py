"""Tests of `flurm check-config` on typical site files.

It must reject no more than Slurm does, and must report each setting under which jobs would behave differently.
"""

import json

import pytest
from click.testing import CliRunner

from flurm.bridge import configure
from flurm.cli.setup.check_config import command
from flurm.config import Config, ConfigError
from tests.support.config.config_files import run_check


@pytest.mark.parametrize(
    ("file", "line"),
    [
        ("slurm.conf", "SwitchType=switch/hpe_slingshot"),
        ("slurm.conf", "CliFilterPlugins=syslog"),
        ("slurm.conf", "AcctGatherProfileType=acct_gather_profile/hdf5"),
        ("slurm.conf", "LaunchParameters=use_interactive_step,enable_nss_slurm"),
        ("slurm.conf", "NamespaceType=namespace/linux"),
        ("slurm.conf", "TaskPluginParam=Autobind=cores"),
        ("slurm.conf", "JobAcctGatherParams=UsePss"),
        ("slurm.conf", "ProctrackType=proctrack/pgid"),
        ("slurm.conf", "ProctrackType=proctrack/linuxproc"),
        ("slurm.conf", "SbcastParameters=DestDir=/tmp"),
        ("slurm.conf", "DataParserParameters=v0.0.40"),
        ("slurm.conf", "PowerAction=nap Location=slurmd Program=/bin/true"),
        ("slurm.conf", "NodeName=z Parameters=l3cache_as_socket"),
        ("slurm.conf", "SelectTypeParameters=CR_Core,CR_NO_DIST_TOPO_BLOCK"),
        ("cgroup.conf", "CgroupPlugin=cgroup/v1"),
        ("cgroup.conf", "CgroupPlugin=disabled"),
        ("cgroup.conf", "MaxRAMPercent=90"),
        ("cgroup.conf", "ConstrainCores=no"),
        ("job_container.conf", "NodeName=a InitScript=/etc/mounts"),
        ("oci.conf", "RunTimeCreate=make"),
        ("resources.yaml", "- resource: power"),
    ],
)
def test_setting_that_behaves_differently_is_reported(tmp_path, file, line):
    sections = run_check(tmp_path, file, line)
    assert list(sections) == ["differs"]
    assert [row.partition(":")[0] for row in sections["differs"]] == [str(tmp_path / file)]


@pytest.mark.parametrize(
    ("file", "line"),
    [
        ("slurm.conf", "MetricsType=metrics/openmetrics"),
        ("slurm.conf", "SwitchType=switch/none"),
        ("slurm.conf", "KillOnBadExit=1\nMpiDefault=pmix\nLaunchParameters=use_interactive_step"),
        ("slurm.conf", "NamespaceType=namespace/tmpfs"),
        ("slurm.conf", "SlurmctldDebug=10"),
        ("slurm.conf", "ProctrackType=proctrack/cgroup"),
        ("cgroup.conf", "ConstrainCores=yes\nMaxRAMPercent=100\nCgroupPlugin=autodetect"),
    ],
)
def test_supported_setting_is_not_reported(tmp_path, file, line):
    assert run_check(tmp_path, file, line) == {}


@pytest.mark.parametrize(
    ("file", "line"), [("cgroup.conf", "CgroupReleaseAgentDir=/etc/agents"), ("slurm.conf", "JobCompPassScript=/x")]
)
def test_key_accepted_by_slurm_is_not_unknown(tmp_path, file, line):
    assert list(run_check(tmp_path, file, line)) == ["accepted"]


def test_power_action_error_suggests_alternative(tmp_path):
    (error,) = run_check(
        tmp_path, "slurm.conf", "PowerAction=nap Location=slurmd Program=/bin/true\nResumeProgram=nap"
    )["errors"]
    assert "set ResumeProgram" in error["expected"]


@pytest.mark.parametrize(
    ("file", "line", "section", "message"),
    [
        ("slurm.conf", "BurstBufferType=datawarp", "warnings", "DataWarp is not supported"),
        ("slurm.conf", "FrontendName=a FrontendAddr=b", "errors", "front-end nodes are not supported"),
        ("slurm.conf", "TopologyPlugin=topology/3d_torus", "differs", "torus topologies are not supported"),
        ("topology.conf", "RingName=a Nodes=b", "errors", "ring topologies are not supported"),
        ("topology.yaml", "- {topology: a, ring: {rings: []}}", "warnings", "does not support ring topologies"),
        ("cgroup.conf", "CgroupPlugin=cgroup/v1", "differs", "cgroup v1 is not supported"),
        ("slurm.conf", "JobSubmitPlugins=site", "errors", "other than SPANK"),
        ("slurm.conf", "TaskPlugin=affinity,site", "differs", "other than SPANK"),
        ("slurm.conf", "PrEpPlugins=prep/site", "differs", "other than SPANK"),
        ("slurm.conf", "PrioritySiteFactorPlugin=site", "differs", "other than SPANK"),
        ("slurm.conf", "MpiDefault=cray_shasta", "differs", "srun fails"),
        ("slurm.conf", "PriorityFlags=MAX_TRES,INCR_ONLI", "differs", "did you mean INCR_ONLY?"),
        ("slurm.conf", "FederationParameters=fed_dispaly", "differs", "did you mean fed_display?"),
    ],
)
def test_unsupported_feature_or_unknown_flag_is_named(tmp_path, file, line, section, message):
    (finding,) = run_check(tmp_path, file, line)[section]
    assert message in str(finding)


def test_oci_conf_without_runtimerun_is_reported(tmp_path):
    assert "requires RunTimeRun" in run_check(tmp_path, "oci.conf", "RunTimeCreate=make")["differs"][0]


def check_slurmdbd_conf(directory, text):
    (path := directory / "slurmdbd.conf").write_text(f"DbdHost=a\nStoragePass=secret\n{text}\n")
    path.chmod(0o600)
    return CliRunner().invoke(command, [str(path)])


def test_slurmdbd_conf_is_checked_as_flurmdbd_reads_it(tmp_path):
    result = check_slurmdbd_conf(tmp_path, "DefaultQOS=normal\nPurgeJobAfter=12")
    path = tmp_path / "slurmdbd.conf"
    assert (result.exit_code, result.output.splitlines()) == (
        0,
        [
            "Settings that behave differently under FLURM (1):",
            f"  {path}:3: DefaultQOS = 'normal': ignored because flurmdbd does not support it",
            f"{path}: FLURM can start with this file.",
        ],
    )


def test_slurmdbd_conf_errors_hide_password(tmp_path):
    result = check_slurmdbd_conf(tmp_path, "PurgeJobsAfter=12\nDbdPort=x")
    assert result.exit_code == 1 and result.output.startswith("Errors (2):") and "secret" not in result.output


def test_companion_file_is_not_treated_as_slurm_conf(tmp_path):
    (tmp_path / "cgroup.conf").write_text("ConstrainCores=yes\n")
    result = CliRunner().invoke(command, [str(tmp_path / "cgroup.conf")])
    assert result.exit_code == 2 and f"flurm check-config {tmp_path}/slurm.conf" in result.output


def test_cgroup_conf_error_is_reported_once(tmp_path):
    assert list(run_check(tmp_path, "cgroup.conf", "ConstrainCore=yes")) == ["errors"]


@pytest.mark.parametrize("line", [b'NodeName=a State=DOWN Reason="gr\xfcn"', b"Prolog=/gr\xfcn"])
def test_non_utf8_value_is_reported(tmp_path, line):
    (tmp_path / "slurm.conf").write_bytes(b"ClusterName=a\nSlurmctldHost=localhost\n# gr\xfcn\n" + line + b"\n")
    (error,) = json.loads(CliRunner().invoke(command, ["--json", str(tmp_path / "slurm.conf")]).output)["errors"]
    assert "UTF-8" in error["expected"] and "gr\\xfcn" in error["expected"]
    with pytest.raises(ConfigError, match="UTF-8"):
        configure.prepare_config(Config(licenses="gr\udcfcn:1"))


POWER = "ResumeProgram=/bin/true\nSuspendProgram=/bin/true\nSuspendTime=5\n"
RAFT_PORT_CONFLICT = "SlurmctldHost=a\nSlurmctldHost=b\nSlurmctldPort=6810-6817"


@pytest.mark.parametrize(
    ("text", "section", "message"),
    [
        ("SuspendTime=5", "warnings", "power saving is off"),
        (POWER + "SuspendExcParts=none", "warnings", "none is not a configured partition"),
        (POWER + "SuspendExcStates=idle", "errors", "expected one or more of CLOUD"),
        (RAFT_PORT_CONFLICT, "errors", "raft_port (6816)"),
        ("JobSubmitPlugins=lua", "warnings", "job_submit.lua: No such file"),
        ("BurstBufferType=burst_buffer/lua", "warnings", "burst_buffer.lua: No such file"),
    ],
)
def test_startup_errors_and_warnings_are_reported(tmp_path, text, section, message):
    assert message in str(run_check(tmp_path, "slurm.conf", text)[section])


def test_conflict_resolved_by_flurm_toml_is_not_an_error(tmp_path, monkeypatch):
    (tmp_path / "flurm.toml").write_text("[flurm]\nraft_port = 7000\n")
    monkeypatch.setenv("FLURM_CONF", str(tmp_path / "flurm.toml"))
    assert run_check(tmp_path, "slurm.conf", RAFT_PORT_CONFLICT) == {}


def test_missing_lua_extra_is_reported_and_scripts_are_not_run(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.cli.setup.plugin_script_checks.find_spec", lambda name: None)
    (tmp_path / "job_submit.lua").write_text("")
    (tmp_path / "job_submit.py").write_text("raise SystemExit")
    (warning,) = run_check(tmp_path, "slurm.conf", "JobSubmitPlugins=lua,python")["warnings"]
    assert "JobSubmitPlugins=lua needs FLURM's optional 'lua' dependencies" in warning


def test_summary_mentions_scripts_that_prevent_startup(tmp_path):
    (tmp_path / "slurm.conf").write_text("JobSubmitPlugins=python\n")
    result = CliRunner().invoke(command, [str(tmp_path / "slurm.conf")])
    assert result.output.endswith("FLURM can start with this file once the configured scripts can be loaded.\n")


TMPFS = "JobContainerType=job_container/tmpfs"
NODES_CANNOT_START = (
    "the controller can start with this file, but will refuse to reconfigure, and node daemons cannot start"
)


@pytest.mark.parametrize(
    ("line", "files", "summary"),
    [
        ("", "slurm.conf", "FLURM cannot start with this file"),
        ("", "slurm.conf oci.conf", "FLURM cannot start with this file"),
        ("", "oci.conf", "FLURM can start with this file, but will refuse to reconfigure or run containers"),
        ("", "cgroup.conf", NODES_CANNOT_START),
        ("", "gres.conf oci.conf topology.conf", NODES_CANNOT_START),
        (TMPFS, "job_container.conf", NODES_CANNOT_START),
        ("", "job_container.conf", "FLURM can start with this file, and does not use job_container.conf"),
        ("", "topology.conf", "FLURM can start with this file, and does not use topology.conf"),
        ("TopologyPlugin=topology/tree", "topology.conf", "FLURM cannot start with this file"),
        ("", "burst_buffer.conf", "FLURM can start with this file, and does not use burst_buffer.conf"),
        ("BurstBufferType=burst_buffer/lua", "burst_buffer.conf", "FLURM cannot start with this file"),
        (
            "JobSubmitPlugins=python",
            "cgroup.conf",
            NODES_CANNOT_START.replace(" file,", " file once the configured scripts can be loaded,"),
        ),
    ],
)
def test_summary_states_consequence_of_errors(tmp_path, line, files, summary):
    (tmp_path / "slurm.conf").write_text(line)
    for file in files.split():
        (tmp_path / file).write_text("Nonsense=1\n")
    result = CliRunner().invoke(command, [str(tmp_path / "slurm.conf")])
    assert (result.exit_code, result.output.splitlines()[-1].partition(": ")[2]) == (
        1,
        f"{summary}; fix the errors above.",
    )


def test_default_file_is_the_one_slurmctld_reads(tmp_path):
    (tmp_path / "new.conf").write_text("Foo=1\n")
    assert "new.conf:1: Foo" in CliRunner().invoke(command, env={"SLURM_CONF": str(tmp_path / "new.conf")}).output


def test_non_regular_file_is_a_usage_error():
    result = CliRunner().invoke(command, ["/dev/null"])
    assert (result.exit_code, "save it" in result.output) == (2, True)
