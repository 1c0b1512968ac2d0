"""Tests of the slurm.conf grammar as slurmctld 22.05 and 24.11 parse it, including mutated files."""

import re
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.cli.setup.check_config import command
from flurm.config import ConfigError, Machine
from flurm.config.from_slurm import build_site_config
from flurm.config.slurmconf import FileReader, parse_slurm_conf, read_slurm_conf
from flurm.config.slurmconf.companions import CGROUP_CONF, GRES_CONF, JOB_CONTAINER_CONF, TOPOLOGY_CONF
from flurm.config.slurmconf.parser import parse_text
from tests.support.config import conf_summary

HOST = Machine(hostname="ctl1")


class InMemoryFiles(FileReader):
    """In-memory files under /etc. In keyword names, `__` stands for `/` and `_` for `.`."""

    def __init__(self, **files: str) -> None:
        self.files = {name.replace("__", "/").replace("_", "."): text for name, text in files.items()}

    def read(self, path: str) -> str:
        return self.files[path.removeprefix("/etc/")]

    def exists(self, path: str) -> bool:
        return path.removeprefix("/etc/") in self.files

    def matching(self, pattern: str) -> list[str]:
        return sorted(f"/etc/{name}" for name in self.files if Path(f"/etc/{name}").match(pattern))


def parse_values(text: str, **files: str) -> dict[str, str]:
    """Parse a valid slurm.conf, which may include `files`, and return its values by key."""
    parsed = parse_slurm_conf(text, "/etc/slurm.conf", InMemoryFiles(**files))
    assert parsed.errors == []
    return {setting.key: setting.value for setting in parsed.settings}


def parse_errors(text: str) -> list[str]:
    return [str(error) for error in parse_slurm_conf(text).errors]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("KILLWAIT=3\n", "3"),
        (" \t KillWait\t = 3 # half a minute\n", "3"),
        ("KillWait=3#c\r\n", "3"),
        ("KillWait=0x10\n", "0x10"),
        ("KillWait=4\nKillWait+=3\n", "3"),
        ("KillWait=\\\n3\n", "3"),
        ("Kill\\Wait=3\n", "3"),
        ("# it goes on not \\\nKillWait=3\n", "3"),
    ],
)
def test_number_is_parsed_despite_spacing_comments_and_continuations(text, value):
    assert parse_values(text) == {"KillWait": value}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("a,\\\nb", "a,b"),
        ("a,\\  \nb", "a,b"),
        ("a\\#b", "a#b"),
        ('"a b"', "a b"),
        ('"a #b"', '"a'),
        ('"a"b', '"a"b'),
        ('a=b,c="d"', 'a=b,c="d"'),
        ('""', ""),
        ("a\\\\", "a\\"),
    ],
)
def test_quotes_and_escapes_are_parsed_like_slurmctld(text, value):
    assert parse_values(f"SchedulerParameters={text}\n") == {"SchedulerParameters": value}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "KillWait=3 MinJobAge=7\n",
            "slurm.conf:1: MinJobAge = '7': this key must be on its own line, but it follows KillWait",
        ),
        ("SchedulerParameters=a,\\\n  b\n", "slurm.conf:1: expected Key=Value, found 'b'"),
        ("\nKillWait=\n", "slurm.conf:2: expected a value after KillWait="),
        ("KillWait=-1\n", "slurm.conf:1: KillWait = '-1': expected a whole number from 0 to 65535"),
        ("KillWait=5k\n", "slurm.conf:1: KillWait = '5k': expected a whole number from 0 to 65535"),
        ("Kill.Wait=5\n", "slurm.conf:1: Kill.Wait = '5': unknown key; did you mean KillWait?"),
        ("CPUs=2 NodeName=a\n", "slurm.conf:1: CPUs = '2': unknown key"),
        ("NodeName=a CPUs=2, RealMemory=3\n", "slurm.conf:1: CPUs = '2,': expected a whole number"),
        ("NodeName=a NodeName=b\n", "slurm.conf:1: NodeName = 'b': unknown key in a NodeName line"),
        ("DisableRootJobs=maybe\n", "slurm.conf:1: DisableRootJobs = 'maybe': expected YES or NO"),
        ("DebugFlags=Backfil\n", "slurm.conf:1: DebugFlags = 'Backfil': unknown debug flag Backfil"),
        ("Include=x.conf\n", "slurm.conf:1: Include = 'x.conf': unknown key"),
        ("Include x.conf\n", "slurm.conf:1: Include: cannot read x.conf: No such file or directory"),
    ],
)
def test_syntax_error_is_reported_with_file_and_line(text, message):
    assert parse_errors(text)[0].startswith(message)


def test_all_errors_are_reported_together(tmp_path):
    (tmp_path / "slurm.conf").write_text("KilWait=3\nMinJobAge=x\nNodeName=a CPU=2\nPartitionName=p Nodes=zz\n")
    with pytest.raises(ConfigError) as failure:
        build_site_config(read_slurm_conf(str(tmp_path / "slurm.conf")), HOST, [])
    assert [(error.line, error.key) for error in failure.value.all] == [
        (1, "KilWait"), (2, "MinJobAge"), (3, "CPU"), (4, "Nodes"),
    ]  # fmt: skip
    assert str(failure.value).count("\n") == 3


def test_include_is_resolved_against_main_file_then_including_file():
    inner = {"d__x_conf": "Include y.conf\n", "d__y_conf": "KillWait=5\n"}
    assert parse_values("Include d/x.conf\n", **inner) == {"KillWait": "5"}
    assert parse_values("Include d/x.conf\n", **inner, y_conf="KillWait=6\n") == {"KillWait": "6"}
    assert parse_values("ClusterName=C\nInclude %c.conf\n", c_conf="KillWait=8\n")["KillWait"] == "8"


def test_include_glob_reads_all_matches():
    parsed = parse_values("Include d/*.conf\n", d__a_conf="KillWait=1\n", d__b_conf="MinJobAge=2\n")
    assert parsed == {"KillWait": "1", "MinJobAge": "2"}


def test_numbers_are_octal_hexadecimal_or_in_powers_of_1024():
    conf = parse_slurm_conf("TCPTimeout=010\nMessageTimeout=0x14\nMaxJobCount=5k\nNodeName=a\n")
    parsed = build_site_config(conf, HOST, []).settings
    assert (parsed["tcp_timeout"], parsed["message_timeout"], parsed["max_job_count"]) == (8, 20, 5120)


def test_downnodes_sets_state_and_reason():
    warnings: list[str] = []
    conf = parse_slurm_conf('NodeName=a[1-3]\nDownNodes=a1 State=DRAIN Reason="a fan"\nDownNodes=a2,a9\n')
    a1, a2, a3 = build_site_config(conf, HOST, warnings).nodes
    assert (a1.state, a1.reason, a2.state, a2.reason) == ("DRAIN", "a fan", "DOWN", "Set in slurm.conf")
    assert (a3.state, warnings) == (
        "UNKNOWN",
        ["slurm.conf:3: DownNodes lists the unknown node a9, which is ignored"],
    )


@pytest.mark.parametrize(
    ("grammar", "text", "unknown"),
    [
        (GRES_CONF, "AutoDetect=nvml\nNodeName=n[1-2] Name=gpu File=/dev/nvidia[0-3] Cores=0-7\nName=mps Count=4\n",
         "NodeName=a Nam=gpu\n"),
        (TOPOLOGY_CONF, "SwitchName=s1 Nodes=n1\nSwitchName=t Switches=s[1-2] LinkSpeed=5\n", "SwitchName=s Node=n\n"),
        (CGROUP_CONF, "CgroupPlugin=autodetect\nConstrainCores=yes\nAllowedRAMSpace=95.5\n", "ConstrainCore=yes\n"),
        (JOB_CONTAINER_CONF, "AutoBasePath=true\nNodeName=n1 BasePath=/scratch Dirs=/tmp\n", "BasePth=/x\n"),
    ],
)  # fmt: skip
def test_companion_files_use_same_grammar(grammar, text, unknown):
    assert parse_text(text, grammar, grammar.file).errors == []
    (error,) = parse_text(unknown, grammar, grammar.file).errors
    assert (error.file, error.line, error.suggestion is not None) == (grammar.file, 1, True)


SAMPLE_TEXTS = [
    conf_summary.sample_path(name).read_bytes().decode()
    for name in conf_summary.sample_names()
    if name not in ("included", "large")
]
REPLACEMENTS = st.sampled_from(
    ["", "=", "#", "\\", '"', " ", "\n", "[", "]", "-", ",", "0", "x", "ALL", "DEFAULT", "\t", "é", "%c"]
)


@st.composite
def mutated_conf(draw: st.DrawFn) -> str:
    """Draw a sample slurm.conf with one to three random edits."""
    text = draw(st.sampled_from(SAMPLE_TEXTS))
    for _ in range(draw(st.integers(1, 3))):
        start = draw(st.integers(0, len(text)))
        length = draw(st.integers(0, 6))
        text = text[:start] + draw(REPLACEMENTS) + text[start + length :]
    return text


@settings(max_examples=100, deadline=None)
@given(mutated_conf())
def test_mutated_file_is_accepted_or_rejected_with_file_and_line(text):
    conf = parse_slurm_conf(text, "/nowhere/slurm.conf")
    try:
        build_site_config(conf, HOST, [])
    except ConfigError as failure:
        assert failure.all
        for error in failure.all:
            assert (
                error.file == "/nowhere/slurm.conf"
                and error.line
                and re.match(r"/nowhere/slurm.conf:\d+: ", str(error))
            )


def test_check_config_reports_errors_and_differences():
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "slurm.conf"
        path.write_text(
            "KilWait=3\nPrEpPlugins=/x.sh\nPrivateData=none\nSlurmdDebug=info\n"
            "PartitionName=a SelectTypeParameters=CR_Core\n"
        )
        (path.parent / "cgroup.conf").write_text("ConstrainCore=yes\n")
        result = CliRunner().invoke(command, [str(path)])
    output = result.output.replace(f"{directory}/", "")
    assert result.exit_code == 1
    assert "Errors (2):\n  slurm.conf:1: KilWait = '3': unknown key; did you mean KillWait?\n  cgroup.conf:1:" in output
    assert "slurm.conf:2: PrEpPlugins = '/x.sh': FLURM runs prolog and epilog scripts" in output
    assert "slurm.conf:5: PartitionName SelectTypeParameters = 'CR_Core'" in output and "PrivateData" not in output


def test_check_config_warns_about_gres_conf_that_flurmd_rejects(tmp_path):
    (tmp_path / "slurm.conf").write_text("")
    (tmp_path / "gres.conf").write_text("Name=nic Count=2\nNodeName=n[1-2] Name=shard Count=8 Flags=fast\n")
    output = CliRunner().invoke(command, [str(tmp_path / "slurm.conf")]).output
    assert f"Warnings (1):\n  {tmp_path}/gres.conf:2: Flags = 'fast': expected" in output and "flurmd cannot" in output


def test_check_config_accepts_valid_file():
    result = CliRunner().invoke(command, [str(conf_summary.sample_path("minimal"))])
    assert (result.exit_code, result.output) == (
        0,
        f"{conf_summary.sample_path('minimal')}: FLURM can start with this file.\n",
    )


def test_check_config_accepts_procs_and_features_aliases(tmp_path):
    path = tmp_path / "slurm.conf"
    path.write_text("ClusterName=c\nSlurmctldHost=h\nNodeName=n1 Procs=4 Features=fast\n")
    assert CliRunner().invoke(command, [str(path)]).output == f"{path}: FLURM can start with this file.\n"
