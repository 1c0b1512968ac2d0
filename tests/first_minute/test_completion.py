"""Completion, in this process and at the Tab key of three real shells; the manual."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.cli.catalogue import entry_of
from flurm.cli.completion import names
from flurm.cli.main import main
from tests.application.test_observer import Terminal
from tests.thorough import thorough_only

SHELLS = {
    "bash": ("bash --norc", "source ~/.local/share/bash-completion/completions/flurm"),
    "zsh": ("zsh -f", "fpath+=(~/.local/share/zsh/site-functions); autoload compinit; compinit -u"),
    "fish": ("fish", "set fish_autosuggestion_enabled 0"),
}


@pytest.fixture(scope="module")
def config(served):
    """Of the cluster with one held job, whose name tries to be more."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLURM_CONF", str(served))
        patch.setattr(names, "PATIENCE_S", 100)
        if not names.names_of("jobs"):
            assert main(["sbatch", "-H", "-J", "a\n$(touch x)\x1b", "--wrap", "true"]) == 0
        yield served


def offered(flurm, line: str) -> list[str]:
    return [each.split("\t")[0] for each in flurm("completion", "fish", f"--line={line}").out.splitlines()]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("flurm sq", ["squeue"]),
        ("flurm nodes token re", ["revoke"]),
        ("flurm top --sort me", ["memory", "messages"]),
        ("flurm completion z", ["zsh"]),
        ("flurm sbatch --parti", ["--partition"]),
        ("flurm queue --nohe", ["--noheader"]),
        ("flurm slurmd --conf-", ["--conf-server"]),
        ("flurm scontrol reco", ["reconfigure"]),
        ("flurm srun hostname --pa", []),
        ("flurm nothing ", []),
        ("flurm sbatch 'un", []),
        ("flurm cancel ", []),
    ],
)
def test_commands_and_options_need_no_controller(flurm, line, words):
    assert offered(flurm, line) == words


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("cancel ", ["1"]),
        ("scancel 1 ", []),
        ("logs -f ", ["1"]),
        ("scontrol hold ", ["1"]),
        ("scontrol update JobId=", ["JobId=1"]),
        ("squeue -j 7,", ["7,1"]),
        ("sbatch -p ", ["debug"]),
        ("run --partition=d", ["--partition=debug"]),
        ("scontrol show part ", ["debug"]),
        ("sbatch --nodes ", []),
        ("sinfo --nodes ", ["n1", "n2"]),
        ("srun -w ", ["n1", "n2"]),
        ("nodes register-test ", ["n1", "n2"]),
    ],
)
def test_jobs_nodes_and_partitions_are_the_clusters(flurm, config, line, words):
    assert offered(flurm, f"flurm --config {config} {line}") == words


def test_a_jobs_name_stays_one_line_of_text(flurm, config):
    assert flurm("completion", "zsh", f"--line=flurm why --config={config} ").out == "1:pending: a $(touch x)?\n"


@thorough_only
@pytest.mark.parametrize("shell", SHELLS)
def test_the_tab_key_of_a_shell(shell, config, tmp_path):
    if not (shutil.which(shell) and shutil.which("tmux")):
        pytest.skip(f"needs {shell} and tmux (`make slurm` installs them)")
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    environment = {"HOME": str(tmp_path), "PATH": path, "FLURM_CONF": str(config), "LANG": "C.UTF-8"}
    subprocess.run(["flurm", "completion", shell, "--install"], env=environment, check=True)
    (tmp_path / "my-script.sh").touch()
    terminal = Terminal(tmp_path / "tmux", ["env", f"PATH={path}", *SHELLS[shell][0].split()], environment)
    try:
        terminal.press(f"cd; {SHELLS[shell][1]}; echo re''ady", "Enter")
        terminal.expect("ready")
        for begun, whole in (
            ("flurm sque", "flurm squeue"),
            ("flurm cancel ", "flurm cancel 1"),
            ("flurm sbatch --partition=d", "flurm sbatch --partition=debug"),
            ("flurm sbatch my-", "flurm sbatch my-script.sh"),
        ):
            terminal.press("C-u", begun, "Tab")
            terminal.expect(whole)
    finally:
        terminal.close()
    assert not (tmp_path / "x").exists()


def test_every_command_has_a_page_with_its_options(flurm):
    assert flurm("man-pages", "man").status == 0
    top = entry_of()
    assert {each.stem for each in Path("man/man1").iterdir()} == {"flurm", *(f"flurm-{name}" for name in top.commands)}
    for name in top.commands:
        page = Path(f"man/man1/flurm-{name}.1").read_text().replace("\\-", "-")
        options = entry_of(name).options
        assert options and all(each.spelled in page for each in options)
    assert ".SS token revoke" in Path("man/man1/flurm-nodes.1").read_text()


@pytest.mark.skipif(shutil.which("mandoc") is None, reason="needs mandoc (`make slurm` installs it)")
def test_mandoc_finds_no_fault_in_the_pages(flurm):
    flurm("man-pages", "man")
    said = subprocess.run(
        ["mandoc", "-Tlint", "-Wwarning", *Path("man/man1").iterdir()], capture_output=True, text=True
    )
    assert [line for line in said.stdout.splitlines() if "missing date" not in line] == []
    shown = subprocess.run(["mandoc", "-Tascii", "man/man1/flurm-eval.1"], capture_output=True, text=True, check=True)
    assert "flurm eval 'scheduler.debug_job(12)'\n" in shown.stdout
