"""What FLURM's own commands make of --cpu-bind and --mem-bind, and of the options that imply a binding."""

import pytest

from flurm.client.any_release import _as_of
from flurm.client.errors import CommandError
from flurm.client.srun import launch
from flurm.client.steps.voice import Voice
from protocol.constants import CpuBindType as Bind
from protocol.constants import MemBind
from protocol.messages import StepCreateRequest, StepCreateResponse, StepId, StepLayout
from protocol.versions import by_name
from tests.client.test_habits import submitted


def cpu_bind(text):
    return launch.cpu_bind_of({"cpu_bind": text}, Voice("srun"))


@pytest.mark.parametrize(
    ("text", "wish"), [("map_cpu=1,0*2", (Bind.MAP, "1,0,0")), ("verbose,quiet,cores", (Bind.TO_CORES, None))]
)
def test_cpus_are_bound_in_slurms_words(text, wish):
    assert cpu_bind(text) == wish


def test_a_map_of_cpus_without_a_list_is_refused_before_the_job_waits():
    with pytest.raises(CommandError, match="missing list"):
        cpu_bind("map_cpu")


@pytest.mark.parametrize(
    ("text", "kind", "listed", "told"),
    [
        ("v,p,local", MemBind.VERBOSE | MemBind.PREFER | MemBind.LOCAL, None, "verbose,prefer,local"),
        ("q,map_mem=0*2,0", MemBind.MAP, "0,0,0", "map_mem:0,0,0"),
        ("map_mem:0,v", MemBind.VERBOSE | MemBind.MAP, "0", "verbose,map_mem:0"),
        ("verbose,quiet,local", MemBind.LOCAL, None, "local"),
        ("mask_mem:0x1*2", MemBind.MASK, "1,1", "mask_mem:1,1"),
    ],
)
def test_memory_is_bound_in_slurms_words(text, kind, listed, told):
    job = submitted(f"--mem-bind={text}", "--wrap=true")
    assert (job.mem_bind_type, job.mem_bind) == (kind, listed)
    assert f"SLURM_MEM_BIND={told}" in job.environment


@pytest.mark.parametrize("text", ["map_mem", "map_mem:x", "local,0"])
def test_a_list_of_memory_that_is_none_is_refused_before_the_job_waits(text):
    with pytest.raises(CommandError, match="--mem-bind"):
        submitted(f"--mem-bind={text}", "--wrap=true")


@pytest.mark.parametrize(
    ("options", "unit"),
    [
        ({}, 0),
        ({"hint": "nomultithread"}, Bind.TO_THREADS),
        ({"hint": "nomultithread", "cpus_per_gpu": "4"}, 0),
        ({"hint": "multithread"}, Bind.TO_THREADS),
        ({"hint": "compute_bound"}, Bind.TO_CORES),
        ({"hint": "memory_bound"}, Bind.TO_CORES),
        ({"threads_per_core": "1"}, Bind.TO_THREADS),
        ({"extra_node_info": "2:1:1"}, Bind.TO_THREADS),
        ({"ntasks_per_core": "1"}, Bind.TO_CORES),
        ({"ntasks_per_socket": "1"}, Bind.TO_SOCKETS),
    ],
)
def test_options_about_threads_cores_and_sockets_bind_to_those(options, unit):
    assert launch.implied_unit(options, {}) == unit


def test_they_do_not_squeeze_a_task_that_has_only_its_jobs_count_of_cpus():
    options, of_job = {"jobid": "7", "threads_per_core": "1"}, {"SLURM_CPUS_PER_TASK": "8"}
    assert launch.implied_unit(options, of_job) == 0
    assert launch.implied_unit(options | {"cpus_per_task": "8"}, of_job) == Bind.TO_THREADS


@pytest.mark.parametrize(("version", "spelt"), [("22.05", "gpu:single:1"), ("24.11", "gres/gpu:single:1")])
def test_nodes_are_told_of_cards_in_the_words_of_their_release(version, spelt):
    job = submitted("-G1", "--gpu-bind=single:1", "--gpu-freq=low", "--wrap=true")
    request = launch.launch_request(StepId(), StepCreateResponse(step_layout=StepLayout()), job, {}, by_name(version))
    assert (request.tres_bind, request.tres_freq) == (spelt, "gpu:low")


def test_a_step_asks_a_newer_slurmctld_for_cards_in_its_words():
    asked = StepCreateRequest(tres_per_step="gres:gpu:2", tres_per_node="gres:gpu:a:1", cpus_per_tres="gres:gpu:4")
    sent = _as_of(by_name("24.11"), asked)
    assert (sent.tres_per_step, sent.tres_per_node, sent.cpus_per_tres) == ("gres/gpu:2", "gres/gpu:a:1", "gres/gpu:4")


@pytest.mark.parametrize(
    ("typed", "told"),
    [
        ("", {}),
        ("v,local", {"": "verbose,local", "_LIST": "", "_TYPE": "local"}),
        ("p,map_mem:0", {"": "quiet,prefer,map_mem:0", "_LIST": "0", "_TYPE": "map_mem:", "_PREFER": "prefer"}),
    ],
)
def test_tasks_are_told_how_their_memory_is_bound(typed, told):
    job = submitted(*([f"--mem-bind={typed}"] if typed else []), "--wrap=true")
    assert launch.variables_of(job) == {f"SLURM_MEM_BIND{name}": value for name, value in told.items()}


def test_tasks_are_told_how_many_share_a_card():
    assert launch.variables_of(submitted("-G2", "--ntasks-per-gpu=2", "--wrap=true")) == {"SLURM_NTASKS_PER_TRES": "2"}
