"""GPU detection from gres.conf and from fake /proc, /sys and /dev trees in the documented layout."""

from pathlib import Path

import pynvml
import pytest
from click.testing import CliRunner

from flurm.bridge.nodes.gres import parse_registered_devices
from flurm.cli.cluster.nodes import command
from flurm.cli.setup import check_config
from flurm.config import ConfigError
from flurm.node.gres import nvml
from flurm.node.gres.allocated import GresMismatchError, NodeGres, compute_gres_access
from flurm.node.gres.binding import bind_devices
from flurm.node.gres.conf import format_node_gres, gres_conf_lines, load_gres_devices
from flurm.node.gres.detect import GpuHost
from flurm.node.nvml import client
from flurm.slurm.gres_device import GresDevice, build_gres_report
from protocol.codec import pack
from protocol.messages.gres import GresJobState, plugin_id
from protocol.versions import NEWEST
from protocol.wire import Bits
from tests.support.resources.mock_nvidia import HANGS, MockNvidia, uuid_of

NOT_SUPPORTED = pynvml.NVML_ERROR_NOT_SUPPORTED


class FakeDeviceTree:
    """A fake root file system for a host with four cores of two threads each."""

    def __init__(self, root):
        self.root, self.warnings = root, []

    def write(self, name, text=""):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(f"{text}\n")

    def add_nvidia_gpus(self, *minors):
        for n, minor in enumerate(minors):
            information = (
                f"Model: \t\t NVIDIA A100-SXM4-40GB\nIRQ:   \t\t 99\nDevice Minor: \t {minor}\nGPU Excluded:\t No"
            )
            self.write(f"proc/driver/nvidia/gpus/0000:0{n}:00.0/information", information)
            self.write(f"sys/bus/pci/devices/0000:0{n}:00.0/local_cpulist", "0-1,4-5" if n < 4 else "2-3,6-7")
            self.write(f"dev/nvidia{minor}")

    def add_drm_device(self, n, **attributes):
        for name, text in (attributes | {f"drm/card{n}": ""}).items():
            self.write(f"sys/class/drm/renderD{128 + n}/device/{name}", text)
        for name in (f"renderD{128 + n}", f"card{n}"):
            self.write(f"dev/dri/{name}")

    def detect(self, gres=None, conf="", **options):
        """Write `conf` as gres.conf and return the devices of node n1."""
        self.write("gres.conf", conf.replace("DEV", f"{self.root}/dev"))
        return load_gres_devices(
            "n1", gres, self.root, GpuHost([(n, n + 4) for n in range(4)], self.root, self.warnings.append), **options
        )


@pytest.fixture
def tree(tmp_path, monkeypatch):
    monkeypatch.setattr(client, "is_installed", lambda: False)
    return FakeDeviceTree(tmp_path)


@pytest.fixture
def nvidia(tree, monkeypatch):
    return MockNvidia(tree.root / "lib", tree.root).activate(monkeypatch)


def register(devices, known=()):
    """Return the devices that the controller takes from a registration."""
    return parse_registered_devices(pack(build_gres_report(devices, 8, NEWEST), NEWEST), NEWEST, known=known)


def device_file_names(gpu):
    return " ".join(Path(path).name for path in gpu.files)


def visibility_for(gpus, mask, size, name="gpu", count=1, hides=True):
    """Return the device visibility of a job that is allocated the devices in `mask`."""
    state = GresJobState(plugin_id=plugin_id(name), gres_bit_alloc=[Bits(size, mask)], gres_cnt_node_alloc=[count])
    return compute_gres_access(NodeGres(gpus, hides), [state], 0)


def test_single_gpu_is_autodetected_and_integrated_graphics_ignored(tree):
    tree.add_nvidia_gpus(0)
    tree.add_drm_device(0, vendor="0x8086", device="0x9a49")
    (gpu,) = tree.detect()
    assert (gpu.type, device_file_names(gpu), gpu.cores) == ("nvidia_a100-sxm4-40gb", "nvidia0", 0b11)
    assert format_node_gres(tree.detect("gpu:a100:1")) == "gpu:a100:1"
    assert format_node_gres(tree.detect(conf="AutoDetect=oneapi")) == "gpu:intel_0x9a49:1"
    assert tree.detect(conf="AutoDetect=nvml\nNodeName=n[1-2] AutoDetect=off") == tree.detect(detects=False) == ()


def test_gpus_are_reported_in_bus_order_with_links_and_cores(tree, nvidia):
    nvidia.add_gpus(2, 3, 0, 1, 6, 7, 4, 5)
    tree.add_nvidia_gpus(2, 3, 0, 1, 6, 7, 4, 5)
    nvidia.set(nvlink=1)
    reported = register(tree.detect())
    assert device_file_names(tree.detect()[5]) == "nvidia7"
    assert (len(reported), reported[5].index, reported[5].cores, reported[5].links) == (
        8,
        5,
        0b1100,
        (0, 1, 0, 0, 2, 0, 0, 0),
    )
    assert tree.detect(conf="AutoDetect=nvidia")[5].links == ""


def test_mig_instances_are_devices_sharing_parent_file(tree, nvidia):
    nvidia.add_gpus(0, 1)
    minors = {"gi1": 12, "gi1/ci0": 13, "gi2": 21, "gi2/ci0": 22}
    tree.write("proc/driver/nvidia-caps/mig-minors", "\n".join(f"gpu0/{k}/access {v}" for k, v in minors.items()))
    nvidia.set(0, mig=1)
    gpus = tree.detect("gpu:3g.20gb:2,gpu:a100:1")
    visibility = visibility_for(gpus, 0b010, 3)
    assert format_node_gres(gpus) == "gpu:3g.20gb:2,gpu:a100:1"
    assert visibility.variables[0]["CUDA_VISIBLE_DEVICES"] == "MIG-2"
    assert [Path(path).name for path in visibility.denied] == ["nvidia-cap12", "nvidia-cap13", "nvidia1"]


def test_amd_gpus_set_only_rocm_variable(tree):
    for n in range(2):
        tree.add_drm_device(n, vendor="0x1002", product_name="Instinct MI210", local_cpulist="0-7")
    gpus = tree.detect()
    assert [(e.type, device_file_names(e), e.cores) for e in gpus][1] == ("instinct_mi210", "renderD129 card1", 0)
    env = {"ROCR_VISIBLE_DEVICES": "0", "SLURM_JOB_GPUS": "1", "SLURM_GPUS_ON_NODE": "1"}
    assert visibility_for(gpus, 0b10, 2).variables == (env,)
    assert tree.detect(conf="\n".join(gres_conf_lines("n1", gpus))) == tree.detect(conf="AutoDetect=rsmi") == gpus


def test_neuron_devices_are_found(tree):
    tree.write("sys/devices/virtual/neuron_device/neuron0/info/architecture/device_name", "Trainium1")
    assert format_node_gres(tree.detect(conf="AutoDetect=nrt")) == "gpu:trainium1:1"


def test_flurm_nodes_detect_prints_config_lines(tree):
    assert "no GPU" in CliRunner().invoke(command, ["detect", "--root", tree.root]).output
    tree.add_nvidia_gpus(0, 1)
    output = CliRunner().invoke(command, ["detect", "--root", tree.root]).output
    assert "Gres=gpu:nvidia_a100-sxm4-40gb:2\n" in output and f"File={tree.root}/dev/nvidia1 " in output


def test_undetected_declared_gpus_are_count_only_unless_autodetect_is_set(tree):
    assert [(device.count, device.files) for device in tree.detect("gpu:2")] == [(2, ())]
    assert tree.detect("gpu:2", conf="AutoDetect=full") == ()


def test_gpus_declared_in_slurm_conf_must_be_detected_as_in_slurmd(tree):
    assert format_node_gres(tree.detect("gpu:2,nic:1", as_slurmd=True)) == "nic:1"
    for conf in ("AutoDetect=off", "Name=gpu Count=2"):
        assert [(device.count, device.files) for device in tree.detect("gpu:2", conf, as_slurmd=True)] == [(2, ())]


def test_gres_conf_overrides_detection_and_selects_sharded_gpu(tree):
    tree.add_nvidia_gpus(0, 1)
    gpus = tree.detect(conf="AutoDetect=nvidia\nName=gpu Type=x File=DEV/nvidia1\nName=shard Count=6 File=DEV/nvidia1")
    assert [(device.type[0], device.count) for device in gpus] == [("n", 1), ("x", 1), ("n", 0), ("x", 6)]
    (env,) = visibility_for(gpus, 0b10, 2, "shard", 2, hides=False).variables
    assert (env["CUDA_VISIBLE_DEVICES"], env["SLURM_SHARDS_ON_NODE"]) == ("1", "2")


@pytest.mark.parametrize(
    "setting", ["Count=x", "Count=3 File=/a[0-1]", "File=/a[0-", "Cores=3-1", "Links=x", "Flags=fast", "AutoDetect=any"]
)
def test_invalid_gres_conf_line_is_reported(tree, setting):
    with pytest.raises(ConfigError, match=rf"gres.conf:1: {setting.partition('=')[0]} .*expected"):
        tree.detect(conf=f"Name=gpu {setting}")


def test_duplicate_device_file_is_rejected(tree):
    with pytest.raises(ConfigError, match="twice"):
        tree.detect(conf="Name=gpu Type=a File=/a[0-1]\nName=gpu Type=b File=/a1")


def test_job_keeps_its_gpu_if_another_vanishes_and_shifted_indexes_fail(tree):
    tree.add_nvidia_gpus(0, 1, 2)
    gpus = tree.detect()
    (tree.root / "dev/nvidia0").unlink()
    assert len(build_gres_report(gpus, 8, NEWEST).rec) == 2
    assert (
        visibility_for(gpus, 0b010, 3).denied
        == visibility_for(gpus, 0b01, 2).denied
        == (*gpus[0].files, *gpus[2].files)
    )
    with pytest.raises(GresMismatchError):
        visibility_for(gpus[1:], 0b010, 3)


@pytest.mark.parametrize(
    ("binding", "expected"),
    [
        ("closest", [[2], [0, 1]]),
        ("verbose,single:1", [[2], [0]]),
        ("a100:per_task:1", [[2], [0]]),
        ("map:1,0", [[1], [0]]),
        ("none", [[0, 1, 2]] * 2),
        ("map_gpu:x", [[0, 1, 2]] * 2),
    ],
)
def test_gpu_bind_selects_gpus_for_each_task(binding, expected):
    assert bind_devices(binding, [0b0011, 0b0011, 0b1100], [0b0100, 0b0001], [0, 1, 2]) == expected


def test_binding_to_unallocated_gpu_falls_back_to_first_with_notice():
    gpus = tuple(GresDevice(name="gpu", files=(f"/dev/card{number}",)) for number in range(4))
    state = GresJobState(plugin_id=plugin_id("gpu"), gres_bit_alloc=[Bits(4, 0b1100)], gres_cnt_node_alloc=[2])
    visibility = compute_gres_access(NodeGres(gpus), [state], 0, [0, 0], "gres/gpu:map_gpu:0,3")
    assert [env["SLURM_STEP_GPUS"] for env in visibility.variables] == ["2", "3"]
    assert visibility.notices == (
        "gpu-bind: task 0 is bound to devices 2, because the binding matches none of the step's devices",
        "",
    )


def test_job_without_gpus_does_not_inherit_parent_gpu_variables():
    assert compute_gres_access(NodeGres(), [], 0).inherit({"SLURM_GPUS_ON_NODE": "1", "SLURM_JOB_GPUS": "0"}) == {}


@pytest.mark.parametrize("conf", ["", "AutoDetect=nvml\nName=gpu File=DEV/nvidia0"])
def test_failed_nvml_init_is_logged_and_reports_no_gpus(tree, nvidia, conf):
    nvidia.add_gpus(0)
    nvidia.set(nvmlInitWithFlags=pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH)
    assert tree.detect("gpu:1,shard:4", conf) == ()
    assert "version mismatch" in tree.warnings[0]


def test_hung_driver_does_not_hang_detection(tree, nvidia, monkeypatch):
    monkeypatch.setattr(nvml, "TIMEOUT_S", 0.3)
    nvidia.add_gpus(0)
    nvidia.set(nvmlInitWithFlags=HANGS)
    assert tree.detect() == ()
    assert "did not respond within 0.3 s" in tree.warnings[0]


def test_gpu_that_nvml_cannot_open_is_left_out(tree, nvidia):
    nvidia.add_gpus(0, 1)
    nvidia.set(0, open=pynvml.NVML_ERROR_GPU_IS_LOST)
    assert [device_file_names(gpu) for gpu in tree.detect()] == ["nvidia1"]
    assert "cannot open the GPU at 0000:00:00.0" in tree.warnings[0]


@pytest.mark.parametrize(
    "lacking",
    [
        "GetPciInfo_v3",
        "GetName GetMinorNumber",
        "GetCount_v2",
        "GetPciInfo_v3 GetHandleByPciBusId_v2 GetMinorNumber GetUUID",
    ],
)
def test_proc_supplies_what_nvml_lacks(tree, nvidia, lacking):
    nvidia.add_gpus(1, 0, model="Tesla T4")
    nvidia.set(**{f"nvmlDevice{name}": NOT_SUPPORTED for name in lacking.split()})
    found = [(gpu.type, device_file_names(gpu)) for gpu in tree.detect()]
    assert (found, tree.warnings) == ([("tesla_t4", "nvidia1"), ("tesla_t4", "nvidia0")], [])


def test_wsl_gpus_are_detected_without_proc_and_selected_by_uuid(tree, nvidia):
    nvidia.add_gpus(0, 1, model="NVIDIA GeForce RTX 4090", is_wsl=True)
    nvidia.set(nvmlDeviceGetMinorNumber=NOT_SUPPORTED)
    gpus = tree.detect()
    assert format_node_gres(gpus) == "gpu:nvidia_geforce_rtx_4090:2"
    second = visibility_for(gpus, 0b10, 2)
    assert (second.variables[0]["CUDA_VISIBLE_DEVICES"], second.denied) == (uuid_of(1), ())


def test_wsl_node_keeps_a_declaration_that_its_gpus_do_not_match(tree, nvidia):
    nvidia.add_gpus(0, model="NVIDIA GeForce RTX 4090", is_wsl=True)
    assert tree.detect("gpu:rtx4090:1") == (GresDevice(type="rtx4090"),)
    assert device_file_names(*tree.detect("gpu:4090:1")) == "dxg"


def test_model_comes_from_nvml_if_proc_does_not_know_it(tree, nvidia):
    nvidia.add_gpus(0, model="NVIDIA GB10", proc_model="Unknown")
    nvidia.set(nvmlDeviceGetPciInfo_v3=NOT_SUPPORTED, nvmlDeviceGetHandleByPciBusId_v2=NOT_SUPPORTED)
    assert [device.type for device in register(tree.detect())] == ["nvidia_gb10"]


def test_upgraded_node_keeps_the_type_that_proc_gave(tree, nvidia):
    nvidia.add_gpus(0, model="NVIDIA GB10", proc_model="Unknown")
    before = register(tree.detect("shard:2,gpu:1", "AutoDetect=nvidia"))
    assert register(tree.detect("shard:2,gpu:1"), known=before) == before
    assert format_node_gres(tree.detect("gpu:unknown:1")) == "gpu:unknown:1"
    renamed = tree.detect(conf="AutoDetect=nvml\nName=gpu Type=spark File=DEV/nvidia0")
    assert [device.type for device in register(renamed, known=before)] == ["spark"]


def test_integrated_graphics_count_only_on_request(tree):
    tree.write("sys/bus/pci/devices/0000:00:02.0/vendor", "0x8086")
    tree.write("sys/class/drm/renderD128/dev")
    (tree.root / "sys/class/drm/renderD128/device").symlink_to(tree.root / "sys/bus/pci/devices/0000:00:02.0")
    tree.add_drm_device(0)
    tree.add_drm_device(1, vendor="0x1002", **{"hwmon/hwmon0/in1_input": 900})
    assert [len(tree.detect(conf=f"AutoDetect={mode}")) for mode in ("full", "oneapi", "rsmi")] == [0, 1, 1]
    tree.add_drm_device(2, vendor="0x1002")
    assert visibility_for(tree.detect(), 1, 1).variables[0]["ROCR_VISIBLE_DEVICES"] == "1"


def test_amd_partitions_are_gpus_with_their_own_uuids(tree):
    tree.write("sys/bus/pci/devices/0000:05:00.0/product_name", "MI300X")
    tree.write("sys/class/kfd/kfd/topology/nodes/0/properties", "simd_count 0")
    for n in range(8):
        tree.add_drm_device(n)
        text = f"simd_count 152\ndrm_render_minor {128 + n}\nlocation_id {0x500 + n}\nunique_id {n + 1}"
        tree.write(f"sys/class/kfd/kfd/topology/nodes/{n + 4}/properties", text)
    gpus = tree.detect(conf="AutoDetect=rsmi\nName=gpu Flags=env_uuid")
    assert format_node_gres(gpus) == "gpu:mi300x:8"
    assert visibility_for(gpus, 0b100, 8).variables[0]["ROCR_VISIBLE_DEVICES"] == "GPU-0000000000000003"


def test_later_lines_of_the_same_type_inherit_environment_flags(tree):
    gpus = tree.detect(conf="Name=gpu File=/a0 Flags=amd_gpu_env\nName=gpu File=/a1\nName=gpu Type=b File=/a2")
    assert [len(gpu.env_var_names) for gpu in gpus] == [1, 1, 4]


@pytest.mark.parametrize(
    ("line", "mode"), [("mps", None), ("mps Flags=all_sharing", False), ("shard Flags=one_sharing", True)]
)
def test_sharing_flags_reach_the_controller(tree, line, mode):
    tree.add_nvidia_gpus(0)
    report = pack(build_gres_report(tree.detect(conf=f"Name={line}"), 8, NEWEST), NEWEST)
    assert parse_registered_devices(report, NEWEST)[1].one_sharing is mode


def test_check_config_names_flags_without_effect(tree):
    tree.write("slurm.conf")
    tree.write("gres.conf", "Name=gpu File=/a Flags=env_uuid,all_sharing")
    output = CliRunner().invoke(check_config.command, [str(tree.root / "slurm.conf")]).output
    assert "env_uuid needs AutoDetect" in output and "all_sharing have no effect" in output


def test_each_task_gets_the_gpu_that_holds_its_shards():
    assert bind_devices("per_task:2", [0, 0], [0] * 3, [0, 1], [4, 2]) == [[0], [0], [1]]
