"""Shell completion, in this process and in three real shells, and the man pages."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.cli.command_catalog import describe_command
from flurm.cli.main import main
from flurm.cli.setup.completion import cluster_names
from tests.support.controller.terminal import Terminal
from tests.thorough import thorough_only

SHELLS = {
    "bash": ("bash --norc", "source ~/.local/share/bash-completion/completions/flurm"),
    "zsh": ("zsh -f", "fpath+=(~/.local/share/zsh/site-functions); autoload compinit; compinit -u"),
    "fish": ("fish", "set fish_autosuggestion_enabled 0"),
}


@pytest.fixture(scope="module")
def config(controller_config):
    """Yield the configuration of a cluster with one held job whose name attempts shell injection."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLURM_CONF", str(controller_config))
        patch.setattr(cluster_names, "TIMEOUT_S", 100)
        if not cluster_names.fetch_names("jobs"):
            assert main(["sbatch", "-H", "-J", "a\n$(touch x)\x1b", "--wrap", "true"]) == 0
        yield controller_config


def completions(flurm, line: str) -> list[str]:
    return [row.split("\t")[0] for row in flurm("completion", "fish", f"--line={line}").out.splitlines()]


@pytest.mark.parametrize(
    ("line", "expected"),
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
def test_commands_and_options_complete_without_controller(flurm, line, expected):
    assert completions(flurm, line) == expected


@pytest.mark.parametrize(
    ("line", "expected"),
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
def test_jobs_nodes_and_partitions_complete_from_cluster(flurm, config, line, expected):
    assert completions(flurm, f"flurm --config {config} {line}") == expected


def test_job_name_is_sanitized_to_one_line(flurm, config):
    assert flurm("completion", "zsh", f"--line=flurm why --config={config} ").out == "1:pending: a $(touch x)?\n"


@thorough_only
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_in_real_shell(shell, config, tmp_path):
    if not (shutil.which(shell) and shutil.which("tmux")):
        pytest.skip(f"needs {shell} and tmux (`make slurm` installs them)")
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    environment = {"HOME": str(tmp_path), "PATH": path, "FLURM_CONF": str(config), "LANG": "C.UTF-8"}
    environment["FLURM_WARM"] = "0"
    subprocess.run(["flurm", "completion", shell, "--install"], env=environment, check=True)
    (tmp_path / "my-script.sh").touch()
    terminal = Terminal(tmp_path / "tmux", ["env", f"PATH={path}", *SHELLS[shell][0].split()], environment)
    try:
        terminal.press(f"cd; {SHELLS[shell][1]}; echo re''ady", "Enter")
        terminal.expect("ready")
        for prefix, completed in (
            ("flurm sque", "flurm squeue"),
            ("flurm cancel ", "flurm cancel 1"),
            ("flurm sbatch --partition=d", "flurm sbatch --partition=debug"),
            ("flurm sbatch my-", "flurm sbatch my-script.sh"),
        ):
            terminal.press("C-u", prefix, "Tab")
            terminal.expect(completed)
    finally:
        terminal.close()
    assert not (tmp_path / "x").exists()


def test_every_command_has_man_page_with_its_options(flurm):
    assert flurm("man-pages", "man").status == 0
    top = describe_command()
    assert {item.stem for item in Path("man/man1").iterdir()} == {
        "flurm",
        *(f"flurm-{name}" for name in top.subcommands),
    }
    for name in top.subcommands:
        page = Path(f"man/man1/flurm-{name}.1").read_text().replace("\\-", "-")
        options = describe_command(name).options
        assert options and all(item.usage in page for item in options)
    assert ".SS token revoke" in Path("man/man1/flurm-nodes.1").read_text()


@thorough_only
@pytest.mark.skipif(shutil.which("mandoc") is None, reason="needs mandoc (`make slurm` installs it)")
def test_man_pages_pass_mandoc_lint(flurm):
    flurm("man-pages", "man")
    lint = subprocess.run(
        ["mandoc", "-Tlint", "-Wwarning", *Path("man/man1").iterdir()], capture_output=True, text=True
    )
    assert [line for line in lint.stdout.splitlines() if "missing date" not in line] == []
    rendered = subprocess.run(
        ["mandoc", "-Tascii", "man/man1/flurm-eval.1"], capture_output=True, text=True, check=True
    )
    assert "flurm eval 'scheduler.debug_job(12)'\n" in rendered.stdout
