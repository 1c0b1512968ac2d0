"""`--hint=help` and its like tell what an option takes, and nothing else is done."""

from types import SimpleNamespace

import pytest

from flurm.client import main
from protocol.messages import BuildInfoResponse, NodeInfo, NodeInfoResponse
from tests.client.getopt_tables import spellings
from tests.slurm.cluster import ALL_RELEASES, RealCluster
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

REFUSED = {"sbatch": "-p none --wrap true", "srun": "-p none true", "salloc": "-p none true"}
"""With these no job comes about."""


@pytest.fixture(autouse=True)
def controller(monkeypatch):
    answers = (BuildInfoResponse(gres_plugins="nic"), NodeInfoResponse(node_array=[NodeInfo(gres="gpu:a:2(S:0,1)")]))
    asked = SimpleNamespace(fetch=lambda kind, *_: next(each for each in answers if isinstance(each, kind)))
    monkeypatch.setattr(main._Once, "__call__", lambda self: asked)


@pytest.mark.parametrize(
    ("line", "status", "word"),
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
def test_they_are_told(capsys, line, status, word):
    name, *argv = line.split()
    assert main.run(name, argv) == status
    assert word in capsys.readouterr().out.split()


@pytest.mark.parametrize("line", ["-J help", "-J --hint=help", "prog --hint=help", "prog --autocomplete=-"])
def test_a_name_and_the_words_of_a_program_ask_nothing(monkeypatch, line):
    monkeypatch.setattr("flurm.client.srun.command.run", lambda *_: 42)
    assert main.run("srun", line.split()) == 42


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_where_slurms_commands_print_something_for_help_or_list_so_do_these(capsys, release):
    if reason := why_not(release):
        pytest.skip(reason)
    answered = []
    with RealCluster(release) as cluster:
        for name, rest in REFUSED.items():
            longs = [each.word for each in spellings(cluster.sandbox, name) if each.argument.value and each.word[2:]]
            ask = f'told=$(timeout 2 {name} $word {rest}); status=$?; [ -z "$told" ] || echo {name} $word $status'
            script = f"for word in {{{','.join(longs)}}}={{help,list}}; do {ask}; done"
            answered += cluster.client(script, timeout_s=300).stdout.splitlines()
    assert len(answered) >= 15
    for name, word, status in map(str.split, answered):
        assert (main.run(name, [word]), bool(capsys.readouterr().out)) == (int(status), True), (name, word)
