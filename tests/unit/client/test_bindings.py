"""Parsing of --cpu-bind, --mem-bind and the options that imply a binding."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.srun import launch
from flurm.client.srun.options import effective_options
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.version_negotiation import adapt_request
from flurm.node.gres.binding import bind_spec_for, with_accel_bind
from protocol.constants import CpuBindType as Bind
from protocol.constants import MemBind
from protocol.field_constants import AccelBind
from protocol.messages import JobDescription, StepCreateRequest, StepCreateResponse, StepId, StepLayout
from protocol.versions import by_name
from tests.support.client.fake_controllers import run_sbatch


def parse_cpu_bind(text):
    return launch.parse_cpu_bind({"cpu_bind": text}, CommandLog("srun"))


@pytest.mark.parametrize(
    ("text", "expected"), [("map_cpu=1,0*2", (Bind.MAP, "1,0,0")), ("verbose,quiet,cores", (Bind.TO_CORES, None))]
)
def test_cpu_bind_accepts_slurm_syntax(text, expected):
    assert parse_cpu_bind(text) == expected


def test_map_cpu_without_list_is_rejected_before_submission():
    with pytest.raises(CommandError, match="missing list"):
        parse_cpu_bind("map_cpu")


@pytest.mark.parametrize(
    ("text", "bind_type", "bind_list", "expected"),
    [
        ("v,p,local", MemBind.VERBOSE | MemBind.PREFER | MemBind.LOCAL, None, "verbose,prefer,local"),
        ("q,map_mem=0*2,0", MemBind.MAP, "0,0,0", "map_mem:0,0,0"),
        ("map_mem:0,v", MemBind.VERBOSE | MemBind.MAP, "0", "verbose,map_mem:0"),
        ("verbose,quiet,local", MemBind.LOCAL, None, "local"),
        ("mask_mem:0x1*2", MemBind.MASK, "1,1", "mask_mem:1,1"),
    ],
)
def test_mem_bind_accepts_slurm_syntax(text, bind_type, bind_list, expected):
    job = run_sbatch(f"--mem-bind={text}", "--wrap=true")
    assert (job.mem_bind_type, job.mem_bind) == (bind_type, bind_list)
    assert f"SLURM_MEM_BIND={expected}" in job.environment


@pytest.mark.parametrize("text", ["map_mem", "map_mem:x", "local,0"])
def test_invalid_mem_bind_list_is_rejected_before_submission(text):
    with pytest.raises(CommandError, match="--mem-bind"):
        run_sbatch(f"--mem-bind={text}", "--wrap=true")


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
def test_thread_core_and_socket_options_imply_binding(options, unit):
    assert launch.implied_cpu_bind(options, {}) == unit


def test_no_implied_binding_if_cpus_per_task_is_inherited_from_job():
    options, job_env = {"jobid": "7", "threads_per_core": "1"}, {"SLURM_CPUS_PER_TASK": "8"}
    assert launch.implied_cpu_bind(options, job_env) == 0
    assert launch.implied_cpu_bind(options | {"cpus_per_task": "8"}, job_env) == Bind.TO_THREADS


@pytest.mark.parametrize(("version", "expected"), [("22.05", "gpu:single:1"), ("24.11", "gres/gpu:single:1")])
def test_launch_request_uses_gpu_syntax_of_node_release(version, expected):
    job = run_sbatch("-G1", "--gpu-bind=single:1", "--gpu-freq=low", "--wrap=true")
    request = launch.build_launch_request(
        StepId(), StepCreateResponse(step_layout=StepLayout()), job, {}, by_name(version)
    )
    assert (request.tres_bind, request.tres_freq) == (expected, "gpu:low")


def test_step_request_uses_gres_syntax_of_newer_slurmctld():
    request = StepCreateRequest(tres_per_step="gres:gpu:2", tres_per_node="gres:gpu:a:1", cpus_per_tres="gres:gpu:4")
    sent = adapt_request(by_name("24.11"), request)
    assert (sent.tres_per_step, sent.tres_per_node, sent.cpus_per_tres) == ("gres/gpu:2", "gres/gpu:a:1", "gres/gpu:4")


@pytest.mark.parametrize(
    ("mem_bind", "expected"),
    [
        ("", {}),
        ("v,local", {"": "verbose,local", "_LIST": "", "_TYPE": "local"}),
        ("p,map_mem:0", {"": "quiet,prefer,map_mem:0", "_LIST": "0", "_TYPE": "map_mem:", "_PREFER": "prefer"}),
    ],
)
def test_task_environment_describes_memory_binding(mem_bind, expected):
    job = run_sbatch(*([f"--mem-bind={mem_bind}"] if mem_bind else []), "--wrap=true")
    assert launch.binding_env(job) == {f"SLURM_MEM_BIND{name}": value for name, value in expected.items()}


def test_task_environment_has_ntasks_per_tres():
    assert launch.binding_env(run_sbatch("-G2", "--ntasks-per-gpu=2", "--wrap=true")) == {"SLURM_NTASKS_PER_TRES": "2"}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"accel_bind": "g"}, "gres/gpu:closest"),
        ({"accel_bind": "v,g,n"}, "gres/gpu:verbose,closest+gres/nic:verbose,closest"),
        ({"accel_bind": "gn", "gpus_per_task": "2"}, "gres/gpu:per_task:2+gres/nic:closest"),
        ({"accel_bind": "v"}, None),
    ],
)
def test_accel_bind_binds_to_the_closest_devices(options, expected):
    assert launch.tres_bind(JobDescription(), options, by_name("26.05")) == expected


def test_unknown_accel_bind_letter_is_rejected():
    with pytest.raises(CommandError, match="--accel-bind accepts only"):
        effective_options([("accel_bind", "gx")], {})


def test_node_applies_accel_bind_of_slurms_srun_after_explicit_bindings():
    text = with_accel_bind("gres/nic:none", AccelBind.CLOSEST_GPU | AccelBind.CLOSEST_NIC)
    assert (bind_spec_for("gpu", text), bind_spec_for("nic", text)) == ("closest", "none")
