"""A node's measurement of its GPUs, through the real NVML bindings and a stand-in library."""

import getpass
import os
import shutil
import subprocess

import pynvml
import pytest

from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.sampling import GpuSampler
from flurm.portable import IS_LINUX
from flurm.slurm.gres_device import GresDevice
from protocol.gpu_samples import GpuSample, OutsideProcess
from tests.support.resources.mock_nvidia import MockNvidia

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="NVML needs Linux")
GIB, NO_SUCH_PID = 1 << 30, 1 << 23


@pytest.fixture
def nvidia(tmp_path, monkeypatch):
    nvidia = MockNvidia(tmp_path / "lib", tmp_path).activate(monkeypatch)
    nvidia.add_gpus(2, 0, 1, 3)
    return nvidia


@pytest.fixture
def start_as(tmp_path):
    """Return a function that starts a process with a name and returns its PID."""
    started = []

    def start(name):
        (tmp_path / name).symlink_to(shutil.which("cat"))
        started.append(subprocess.Popen(["cat"], executable=tmp_path / name, stdin=subprocess.PIPE))
        return started[-1].pid

    yield start
    for process in started:
        process.communicate()


def measure(nvidia, sampler=None, job_pids=(), held=()):
    devices = detect_gpus(GpuHost(root=nvidia.root), "nvidia")
    return (sampler or GpuSampler(nvidia.root)).sample(devices, 10, lambda: job_pids, held)


def test_each_gpu_is_measured_under_its_gres_index(nvidia):
    nvidia.set(0, utilization=90, memory_mib=2000)
    nvidia.set(1, burst=80)
    nvidia.set(2, nvmlDeviceGetUtilizationRates=pynvml.NVML_ERROR_NOT_SUPPORTED)
    nvidia.set(3, open=pynvml.NVML_ERROR_GPU_IS_LOST)
    assert measure(nvidia) == (
        GpuSample(0, 90, 90, 2000, 40960),
        GpuSample(1, 40, 80, 0, 40960),
        GpuSample(2, None, None, 0, 40960),
    )


def test_only_computation_outside_jobs_and_desktops_is_reported(nvidia, start_as):
    job, xorg, browser, trainer, simulator = map(start_as, ("job", "Xorg", "chrome", "python", "sim\x1b"))
    nvidia.set(0, processes=f"{job} {GIB} 90")
    nvidia.set(1, processes=f"{xorg} {2 * GIB} 5\n{browser} {GIB // 4} 5", graphics=f"{browser} 0 0\n1 {GIB} 0")
    nvidia.set(2, processes=f"{trainer} 1000 0")
    nvidia.set(3, processes=f"{simulator} {8 * GIB} 90", graphics=f"{simulator} 0 0")
    me = os.geteuid(), getpass.getuser()
    samples = measure(nvidia, job_pids={job: 7})
    assert [sample.job_memory_mib for sample in samples] == [{7: 1024}, {}, {}, {}]
    assert [sample.outside for sample in samples] == [
        (),
        (),
        (OutsideProcess(trainer, "python", *me),),
        (OutsideProcess(simulator, "sim?", *me),),
    ]


def test_process_that_cannot_be_found_counts_from_its_second_sample(nvidia):
    nvidia.set(0, processes=f"{NO_SUCH_PID} {GIB} 90")
    sampler = GpuSampler(nvidia.root)
    assert [measure(nvidia, sampler)[0].outside for _ in range(2)] == [(), (OutsideProcess(NO_SUCH_PID),)]


def unreleased_mib(nvidia, sampler, **options):
    return measure(nvidia, sampler, held={0}, **options)[0].unreleased_mib


@pytest.mark.parametrize(("namespace", "expected_mib"), [(4026531836, 1024), (4026532000, 0)])
def test_memory_of_an_ended_process_is_unreleased_unless_it_may_run_outside_a_container(
    nvidia, start_as, namespace, expected_mib
):
    (directory := nvidia.root / "proc/self/ns").mkdir(parents=True)
    (directory / "pid").symlink_to(f"pid:[{namespace}]")
    nvidia.set(0, processes=f"{NO_SUCH_PID} {GIB} 0\n{start_as('job')} {GIB} 0", memory_mib=2048)
    assert unreleased_mib(nvidia, GpuSampler(nvidia.root)) == expected_mib


def test_container_trusts_the_pids_once_the_driver_has_listed_a_job(nvidia, start_as):
    nvidia.set(0, processes=f"{NO_SUCH_PID} {GIB} 0\n{(job := start_as('job'))} {GIB} 0", memory_mib=2048)
    assert unreleased_mib(nvidia, GpuSampler(nvidia.root), job_pids={job: 7}) == 1024


def test_memory_of_no_process_is_unreleased_if_it_has_grown_during_a_job(nvidia):
    sampler, found_mib = GpuSampler(nvidia.root), []
    for used_mib in (600, 700, 8600, 8600, 600):
        nvidia.set(0, memory_mib=used_mib)
        found_mib.append(unreleased_mib(nvidia, sampler))
    assert found_mib == [0, 0, 8000, 8000, 0]


@pytest.mark.parametrize("user", ["no job", "graphics", "processes"])
def test_memory_of_other_users_of_a_gpu_is_not_unreleased(nvidia, start_as, user):
    measure(nvidia, sampler := GpuSampler(nvidia.root))
    nvidia.set(0, memory_mib=2048)
    if user == "no job":
        measure(nvidia, sampler)
    else:
        nvidia.set(0, **{user: f"{start_as('other')} {2 * GIB if user == 'graphics' else GIB} 0"})
    assert unreleased_mib(nvidia, sampler) == 0


def test_amd_gpu_is_read_from_sysfs(tmp_path):
    (tmp_path / "renderD128").touch()
    (directory := tmp_path / "sys/class/drm/renderD128/device").mkdir(parents=True)
    for name, value in {"gpu_busy_percent": 35, "mem_info_vram_used": GIB, "mem_info_vram_total": 8 * GIB}.items():
        (directory / name).write_text(f"{value}\n")
    devices = [GresDevice(files=(str(tmp_path / "renderD128"),))]
    assert GpuSampler(tmp_path).sample(devices, 10, set) == (GpuSample(0, 35, 35, 1024, 8192),)


@pytest.mark.parametrize(
    ("status", "is_amd", "expected"),
    [("suspended", True, (GpuSample(0, 0, 0, None, 8192),)), ("active", True, ()), ("suspended", False, ())],
)
def test_unreadable_amd_gpu_is_idle_only_if_it_is_suspended(tmp_path, status, is_amd, expected):
    (tmp_path / "renderD128").touch()
    (directory := tmp_path / "sys/class/drm/renderD128/device").joinpath("power").mkdir(parents=True)
    (directory / "power/runtime_status").write_text(f"{status}\n")
    if is_amd:
        (directory / "gpu_busy_percent").mkdir()  # Reading it fails, even for root.
        (directory / "mem_info_vram_total").write_text(f"{8 * GIB}\n")
    assert GpuSampler(tmp_path).sample([GresDevice(files=(str(tmp_path / "renderD128"),))], 10, set) == expected


def test_few_hundred_mib_that_a_job_leaves_do_not_withhold_its_gpu(nvidia, start_as):
    measure(nvidia, sampler := GpuSampler(nvidia.root))
    nvidia.set(0, processes=f"{NO_SUCH_PID} {300 << 20} 0", memory_mib=700)
    nvidia.set(1, processes=f"{(job := start_as('job'))} {GIB} 0")
    samples = [measure(nvidia, sampler, job_pids={job: 7}, held=held)[0] for held in ({0}, {0}, ())]
    assert {(sample.unreleased_mib, sample.outside) for sample in samples} == {(0, ())}


@pytest.mark.parametrize(
    ("used_mib", "held", "outside"), [(39_000, (), (OutsideProcess(),)), (39_000, {0}, ()), (2000, (), ())]
)
def test_full_gpu_without_a_job_or_a_listed_process_is_occupied(nvidia, used_mib, held, outside):
    nvidia.set(0, memory_mib=used_mib)
    assert measure(nvidia, held=held)[0].outside == outside


def test_driver_that_lacks_the_current_list_of_processes_is_still_measured(nvidia):
    nvidia.set(0, utilization=90, nvmlDeviceGetComputeRunningProcesses_v3=pynvml.NVML_ERROR_FUNCTION_NOT_FOUND)
    assert measure(nvidia)[0] == GpuSample(0, 90, 90, 0, 40960)
