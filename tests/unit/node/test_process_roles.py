"""Which process of a step is the program, and which are its wrappers and helpers."""

import itertools
import signal

import pytest

from flurm.node.stepd.process_roles import Node, Role, assign_roles, find_command

HANDLER, FAULT_HANDLER = {signal.SIGTERM}, {signal.SIGTERM, signal.SIGSEGV}
_pids = itertools.count(100)


def process(command, *children, caught=(), ignored=(), reads="", writes=""):
    return Node(next(_pids), command.split(), {*caught}, {*ignored}, reads, {writes} - {""}, [*children])


def roles_of(*roots):
    return {" ".join(node.argv): role for node, role in assign_roles(roots)}


@pytest.mark.parametrize(
    ("argv", "command"),
    [
        (["/bin/bash", "job.sh"], "bash"),
        (["-bash"], "bash"),
        (["/env/bin/python3.15", "/env/bin/torchrun", "train.py"], "torchrun"),
        (["python", "-u", "-X", "utf8", "-m", "torch.distributed.run"], "torch.distributed.run"),
        (["python3", "-EPXutf8", "/usr/local/bin/srun", "python", "train.py"], "srun"),
        (["python3", "-m", "flurm.cli.main", "srun", "train.py"], "srun"),
        (["/bin/sh", "/.flurm/bin/srun", "train.py"], "srun"),
        (["Apptainer runtime parent: image.sif"], "Apptainer runtime parent"),
        (["python", "train.py", "--launcher", "torchrun"], "train.py"),
        (["python"], "python"),
        ([], ""),
    ],
)
def test_command_is_named_after_its_script_or_module(argv, command):
    assert find_command(argv) == command


def test_program_is_the_first_process_below_the_wrappers():
    rank = process("python train.py", process("python worker", caught=FAULT_HANDLER), caught=HANDLER, writes="pipe")
    launcher = process("uv run", process("torchrun", rank, caught=HANDLER), caught=HANDLER)
    assert roles_of(process("bash job.sh", launcher, process("tee log", reads="pipe"))) == {
        "bash job.sh": Role.SCRIPT,
        "uv run": Role.LAUNCHER,
        "torchrun": Role.LAUNCHER,
        "python train.py": Role.CATCHER,
        "python worker": Role.WORKER,
        "tee log": Role.FILTER,
    }


@pytest.mark.parametrize(("caught", "role"), [(FAULT_HANDLER, Role.SCRIPT), (HANDLER, Role.TRAPPING_SCRIPT)])
def test_exit_trap_is_not_taken_for_a_trap_of_sigterm(caught, role):
    assert roles_of(process("bash", caught=caught)) == {"bash": role}


@pytest.mark.parametrize(("caught", "role"), [(FAULT_HANDLER, Role.WORKER), (HANDLER, Role.CATCHER)])
def test_child_of_a_program_without_a_handler_is_a_program_only_with_one_of_its_own(caught, role):
    assert roles_of(process("driver", process("child", caught=caught))) == {"driver": Role.PLAIN, "child": role}


def test_program_that_a_pipeline_feeds_is_no_filter():
    roles = roles_of(process("sh", process("yes", writes="a"), process("train", reads="a")))
    assert roles["train"] is Role.PLAIN
    roles = roles_of(process("sh", process("sh -c", writes="a"), process("train", reads="a", caught=HANDLER)))
    assert roles["train"] is Role.CATCHER


def test_filters_of_filters_and_loops_that_read_the_output_go_on():
    loop = process("sh loop", process("date"), reads="b")
    roles = roles_of(process("train", caught=HANDLER, writes="a"), process("grep", reads="a", writes="b"), loop)
    assert {roles["grep"], roles["sh loop"], roles["date"]} == {Role.FILTER}


def test_launcher_that_has_no_program_yet_is_one_itself():
    assert roles_of(process("uv run", caught=HANDLER)) == {"uv run": Role.CATCHER}
