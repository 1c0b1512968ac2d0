"""Options such as `--hint=help` list their valid values and do nothing else."""

from types import SimpleNamespace

import pytest

from flurm.client import main
from protocol.messages import BuildInfoResponse, NodeInfo, NodeInfoResponse
from tests.support.client.getopt_tables import read_option_spellings
from tests.support.slurm.cluster import ALL_RELEASES, RealCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

REJECTED_ARGS = {"sbatch": "-p none --wrap true", "srun": "-p none true", "salloc": "-p none true"}
"""Arguments that make sure that no job is created."""


@pytest.fixture(autouse=True)
def controller(monkeypatch):
    responses = (BuildInfoResponse(gres_plugins="nic"), NodeInfoResponse(node_array=[NodeInfo(gres="gpu:a:2(S:0,1)")]))
    fake = SimpleNamespace(
        fetch=lambda kind, *_: next(response for response in responses if isinstance(response, kind))
    )
    monkeypatch.setattr(main._LazyController, "__call__", lambda self: fake)


@pytest.mark.parametrize(
    ("line", "status", "expected"),
    [
        ("srun --cpu-bind=help", 1, "map_cpu:LIST"),
        ("srun -n2 --cpu_bind v,help true", 1, "cores"),
        ("sbatch --mem-bind=help", 255, "local"),
        ("salloc --hint=help", 1, "nomultithread"),
        ("sbatch --gres=HELP", 0, "nic[[:type]:count]"),
        ("srun --gres=list true", 0, "gpu[[:type]:count]"),
        ("scontrol update job=7 gres=help", 1, "gpu[[:type]:count]"),
        *((f"{name} --json=list", 0, "v0.0.42") for name in ("scontrol", "sacctmgr", "sacct", "sshare")),
        ("sbatch --autocomplete=cpus", 0, "--mincpus="),
        ("sbatch --autocomplete=--ex", 0, "--exclusive"),
        ("scancel --autocomplete=-", 0, "-u"),
    ],
)
def test_help_value_lists_valid_choices(capsys, line, status, expected):
    name, *argv = line.split()
    assert main.run(name, argv) == status
    assert expected in capsys.readouterr().out.split()


@pytest.mark.parametrize("line", ["-J help", "-J --hint=help", "prog --hint=help", "prog --autocomplete=-"])
def test_help_in_job_name_or_program_arguments_is_ignored(monkeypatch, line):
    monkeypatch.setattr("flurm.client.srun.command.run", lambda *_: 42)
    assert main.run("srun", line.split()) == 42


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_help_and_list_values_work_wherever_slurm_supports_them(capsys, release):
    if reason := skip_reason(release):
        pytest.skip(reason)
    supported = []
    with RealCluster(release) as cluster:
        for name, rest in REJECTED_ARGS.items():
            longs = [
                option.flag
                for option in read_option_spellings(cluster.sandbox, name)
                if option.argument.value and option.flag[2:]
            ]
            probe = f'told=$(timeout 2 {name} $word {rest}); status=$?; [ -z "$told" ] || echo {name} $word $status'
            script = f"for word in {{{','.join(longs)}}}={{help,list}}; do {probe}; done"
            supported += cluster.client(script, timeout_s=300).stdout.splitlines()
    assert len(supported) >= 15
    for name, arg, status in map(str.split, supported):
        assert (main.run(name, [arg]), bool(capsys.readouterr().out)) == (int(status), True), (name, arg)
