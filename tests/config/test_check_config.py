"""`flurm check-config` on what sites have: it refuses no more than Slurm, and calls nothing meaningless by which jobs
would fare otherwise."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from flurm.bridge import configure
from flurm.cli.check_config import command
from flurm.config import Config, ConfigError


def told(folder, file, text):
    """The sections that are not empty, where one file has this text."""
    (folder / "slurm.conf").write_text("")
    (folder / file).write_text(f"{text}\n")
    sections = json.loads(CliRunner().invoke(command, ["--json", str(folder / "slurm.conf")]).output)
    return {name: rows for name, rows in sections.items() if rows}


@pytest.mark.parametrize(
    ("file", "line"),
    [
        ("slurm.conf", "SwitchType=switch/hpe_slingshot"),
        ("slurm.conf", "CliFilterPlugins=lua"),
        ("slurm.conf", "AcctGatherProfileType=acct_gather_profile/hdf5"),
        ("slurm.conf", "LaunchParameters=use_interactive_step,enable_nss_slurm"),
        ("slurm.conf", "NamespaceType=namespace/linux"),
        ("slurm.conf", "TaskPluginParam=Autobind=cores"),
        ("slurm.conf", "JobAcctGatherParams=UsePss"),
        ("slurm.conf", "MetricsType=metrics/openmetrics"),
        ("slurm.conf", "ProctrackType=proctrack/pgid"),
        ("slurm.conf", "SbcastParameters=DestDir=/tmp"),
        ("slurm.conf", "DataParserParameters=v0.0.40"),
        ("cgroup.conf", "CgroupPlugin=cgroup/v1"),
        ("cgroup.conf", "CgroupPlugin=disabled"),
        ("cgroup.conf", "MaxRAMPercent=90"),
        ("cgroup.conf", "ConstrainCores=no"),
        ("job_container.conf", "NodeName=a InitScript=/etc/mounts"),
        ("oci.conf", "RunTimeCreate=make"),
        ("topology.yaml", "- topology: racks"),
    ],
)
def test_what_would_treat_jobs_otherwise_is_said_to_differ(tmp_path, file, line):
    sections = told(tmp_path, file, line)
    assert list(sections) == ["differs"]
    assert [row.partition(":")[0] for row in sections["differs"]] == [str(tmp_path / file)]


@pytest.mark.parametrize(
    ("file", "line"),
    [
        ("slurm.conf", "SwitchType=switch/none"),
        ("slurm.conf", "KillOnBadExit=1\nMpiDefault=pmix\nLaunchParameters=use_interactive_step"),
        ("slurm.conf", "NamespaceType=namespace/tmpfs"),
        ("slurm.conf", "SlurmctldDebug=10"),
        ("slurm.conf", "ProctrackType=proctrack/cgroup"),
        ("cgroup.conf", "ConstrainCores=yes\nMaxRAMPercent=100\nCgroupPlugin=autodetect"),
    ],
)
def test_nothing_is_said_of_what_holds_here_too(tmp_path, file, line):
    assert told(tmp_path, file, line) == {}


@pytest.mark.parametrize(
    ("file", "line"), [("cgroup.conf", "CgroupReleaseAgentDir=/etc/agents"), ("slurm.conf", "JobCompPassScript=/x")]
)
def test_a_key_that_slurm_takes_is_not_unknown(tmp_path, file, line):
    assert list(told(tmp_path, file, line)) == ["accepted"]


def test_a_power_action_is_refused_with_what_to_do_instead(tmp_path):
    (error,) = told(tmp_path, "slurm.conf", "PowerAction=nap Location=slurmd Program=/bin/true")["errors"]
    assert "set ResumeProgram" in error["expected"]


def test_a_site_hears_that_its_containers_need_runtimerun(tmp_path):
    assert "requires RunTimeRun" in told(tmp_path, "oci.conf", "RunTimeCreate=make")["differs"][0]


def checked_slurmdbd_conf(folder, text):
    (path := folder / "slurmdbd.conf").write_text(f"DbdHost=a\nStoragePass=secret\n{text}\n")
    path.chmod(0o600)
    return CliRunner().invoke(command, [str(path)])


def test_a_slurmdbd_conf_is_checked_as_flurmdbd_reads_it(tmp_path):
    done = checked_slurmdbd_conf(tmp_path, "DefaultQOS=normal\nPurgeJobAfter=12")
    path = tmp_path / "slurmdbd.conf"
    assert (done.exit_code, done.output.splitlines()) == (
        0,
        [
            "Settings that behave differently under FLURM (1):",
            f"  {path}:3: DefaultQOS = 'normal': ignored because flurmdbd does not support it",
            f"{path}: FLURM can start with this file.",
        ],
    )


def test_the_mistakes_in_a_slurmdbd_conf_are_told_without_its_password(tmp_path):
    done = checked_slurmdbd_conf(tmp_path, "PurgeJobsAfter=12\nDbdPort=x")
    assert done.exit_code == 1 and done.output.startswith("Errors (2):") and "secret" not in done.output


def test_a_file_beside_slurm_conf_is_not_taken_for_it(tmp_path):
    (tmp_path / "cgroup.conf").write_text("ConstrainCores=yes\n")
    done = CliRunner().invoke(command, [str(tmp_path / "cgroup.conf")])
    assert done.exit_code == 2 and f"flurm check-config {tmp_path}/slurm.conf" in done.output


def test_a_mistake_in_cgroup_conf_is_told_once(tmp_path):
    assert list(told(tmp_path, "cgroup.conf", "ConstrainCore=yes")) == ["errors"]


@pytest.mark.parametrize("line", [b'NodeName=a State=DOWN Reason="gr\xfcn"', b"Prolog=/gr\xfcn"])
def test_a_value_that_is_no_utf8_is_named(tmp_path, line):
    (tmp_path / "slurm.conf").write_bytes(b"ClusterName=a\nSlurmctldHost=localhost\n# gr\xfcn\n" + line + b"\n")
    (error,) = json.loads(CliRunner().invoke(command, ["--json", str(tmp_path / "slurm.conf")]).output)["errors"]
    assert "UTF-8" in error["expected"] and "gr\\xfcn" in error["expected"]
    with pytest.raises(ConfigError, match="UTF-8"):
        configure.read_from(Config(licenses="gr\udcfcn:1"))


POWER = "ResumeProgram=/bin/true\nSuspendProgram=/bin/true\nSuspendTime=5\n"
TWO_ON_A_RANGE = "SlurmctldHost=a\nSlurmctldHost=b\nSlurmctldPort=6810-6817"


@pytest.mark.parametrize(
    ("text", "section", "words"),
    [
        ("SuspendTime=5", "warnings", "power saving is off"),
        (POWER + "SuspendExcParts=none", "warnings", "none is not a configured partition"),
        (POWER + "SuspendExcStates=idle", "errors", "expected one or more of CLOUD"),
        (TWO_ON_A_RANGE, "errors", "raft_port (6816)"),
        ("JobSubmitPlugins=lua", "warnings", "job_submit.lua: No such file"),
        ("BurstBufferType=burst_buffer/lua", "warnings", "burst_buffer.lua: No such file"),
    ],
)
def test_what_a_start_would_say_is_said_before(tmp_path, text, section, words):
    assert words in str(told(tmp_path, "slurm.conf", text)[section])


def test_what_the_sites_flurm_toml_mends_is_no_mistake(tmp_path, monkeypatch):
    (tmp_path / "flurm.toml").write_text("[flurm]\nraft_port = 7000\n")
    monkeypatch.setenv("FLURM_CONF", str(tmp_path / "flurm.toml"))
    assert told(tmp_path, "slurm.conf", TWO_ON_A_RANGE) == {}


def test_a_script_that_lacks_its_extra_is_told_and_not_run(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.cli.site_scripts.find_spec", lambda name: None)
    (tmp_path / "job_submit.lua").write_text("")
    (tmp_path / "job_submit.py").write_text("raise SystemExit")
    (warning,) = told(tmp_path, "slurm.conf", "JobSubmitPlugins=lua,python")["warnings"]
    assert "JobSubmitPlugins=lua needs FLURM's optional 'lua' dependencies" in warning


def test_the_last_line_does_not_promise_a_start_that_a_script_prevents(tmp_path):
    (tmp_path / "slurm.conf").write_text("JobSubmitPlugins=python\n")
    done = CliRunner().invoke(command, [str(tmp_path / "slurm.conf")])
    assert done.output.endswith("FLURM can start with this file once the configured scripts can be loaded.\n")


TMPFS = "JobContainerType=job_container/tmpfs"
NO_NODE = "the controller can start with this file, but will refuse to reconfigure, and node daemons cannot start"


@pytest.mark.parametrize(
    ("line", "files", "verdict"),
    [
        ("", "slurm.conf", "FLURM cannot start with this file"),
        ("", "slurm.conf oci.conf", "FLURM cannot start with this file"),
        ("", "oci.conf", "FLURM can start with this file, but will refuse to reconfigure or run containers"),
        ("", "cgroup.conf", NO_NODE),
        ("", "gres.conf oci.conf topology.conf", NO_NODE),
        (TMPFS, "job_container.conf", NO_NODE),
        ("", "job_container.conf", "FLURM can start with this file, and does not use job_container.conf"),
        ("", "topology.conf", "FLURM can start with this file, and does not use topology.conf"),
        ("TopologyPlugin=topology/tree", "topology.conf", "FLURM cannot start with this file"),
        ("", "burst_buffer.conf", "FLURM can start with this file, and does not use burst_buffer.conf"),
        ("BurstBufferType=burst_buffer/lua", "burst_buffer.conf", "FLURM cannot start with this file"),
        (
            "JobSubmitPlugins=python",
            "cgroup.conf",
            NO_NODE.replace(" file,", " file once the configured scripts can be loaded,"),
        ),
    ],
)
def test_the_verdict_says_what_a_mistake_costs(tmp_path, line, files, verdict):
    (tmp_path / "slurm.conf").write_text(line)
    for file in files.split():
        (tmp_path / file).write_text("Nonsense=1\n")
    done = CliRunner().invoke(command, [str(tmp_path / "slurm.conf")])
    assert (done.exit_code, done.output.splitlines()[-1].partition(": ")[2]) == (1, f"{verdict}; fix the errors above.")


def test_without_a_name_the_file_is_checked_that_slurmctld_would_read(tmp_path):
    (tmp_path / "new.conf").write_text("Foo=1\n")
    assert "new.conf:1: Foo" in CliRunner().invoke(command, env={"SLURM_CONF": str(tmp_path / "new.conf")}).output


def test_what_is_no_file_is_not_called_a_wrong_one():
    result = CliRunner().invoke(command, ["/dev/null"])
    assert (result.exit_code, "save it" in result.output) == (2, True)
