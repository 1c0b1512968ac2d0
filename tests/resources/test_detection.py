"""Cards in small trees of /proc, /sys and /dev, written here in the documented shape, and in gres.conf."""

from pathlib import Path
from types import SimpleNamespace

import pynvml
import pytest
from click.testing import CliRunner

from flurm.bridge.nodes.gres import found_in
from flurm.cli.nodes import command
from flurm.config import ConfigError
from flurm.node.cards.binding import bound
from flurm.node.cards.card import Card, account_of
from flurm.node.cards.conf import cards_of, gres_text, lines_for
from flurm.node.cards.detect import Machine
from flurm.node.cards.granted import CardsDiffer, Equipment, sight_of
from protocol.codec import pack
from protocol.messages.gres import GresJobState, plugin_id
from protocol.versions import NEWEST
from protocol.wire import Bits


class Tree:
    """Four cores of two threads."""

    def __init__(self, root):
        self.root = root

    def write(self, name, text=""):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(f"{text}\n")

    def nvidia(self, *minors):
        for n, minor in enumerate(minors):
            told = f"Model: \t\t NVIDIA A100-SXM4-40GB\nIRQ:   \t\t 99\nDevice Minor: \t {minor}\nGPU Excluded:\t No"
            self.write(f"proc/driver/nvidia/gpus/0000:0{n}:00.0/information", told)
            self.write(f"sys/bus/pci/devices/0000:0{n}:00.0/local_cpulist", "0-1,4-5" if n < 4 else "2-3,6-7")
            self.write(f"dev/nvidia{minor}")

    def drm(self, n, **told):
        for name, text in (told | {f"drm/card{n}": ""}).items():
            self.write(f"sys/class/drm/renderD{128 + n}/device/{name}", text)
        for name in (f"renderD{128 + n}", f"card{n}"):
            self.write(f"dev/dri/{name}")

    def cards(self, gres=None, conf="", **how):
        self.write("gres.conf", conf.replace("DEV", f"{self.root}/dev"))
        return cards_of("n1", gres, self.root, Machine([(n, n + 4) for n in range(4)], self.root), **how)


def _lacks(*_):
    raise pynvml.NVMLError(pynvml.NVML_ERROR_NOT_SUPPORTED)


@pytest.fixture
def tree(tmp_path, monkeypatch):
    monkeypatch.setattr(pynvml, "nvmlInit", _lacks)
    return Tree(tmp_path)


def library(monkeypatch, **answers):
    """Stands in for NVML; a card's handle is its place on the bus."""
    usual = {"GetHandleByPciBusId": lambda bus: int(bus[5:7]), "GetMigMode": _lacks, "GetNvLinkState": _lacks}
    for name, answer in (usual | answers).items():
        monkeypatch.setattr(pynvml, f"nvmlDevice{name}", answer)
    for name in ("nvmlInit", "nvmlShutdown"):
        monkeypatch.setattr(pynvml, name, lambda: None)


def names(card):
    return " ".join(Path(each).name for each in card.files)


def sight(cards, mask, size, name="gpu", count=1, hides=True):
    state = GresJobState(plugin_id=plugin_id(name), gres_bit_alloc=[Bits(size, mask)], gres_cnt_node_alloc=[count])
    return sight_of(Equipment(cards, hides), [state], 0)


def test_one_card_is_found_without_a_word_and_without_the_graphics_beside_it(tree):
    tree.nvidia(0)
    tree.drm(0, vendor="0x8086", device="0x9a49")
    (card,) = tree.cards()
    assert (card.type, names(card), card.cores) == ("nvidia_a100-sxm4-40gb", "nvidia0", 0b11)
    assert gres_text(tree.cards("gpu:a100:1")) == "gpu:a100:1"
    assert gres_text(tree.cards(conf="AutoDetect=oneapi")) == "gpu:intel_0x9a49:1"
    assert tree.cards(conf="AutoDetect=nvml\nNodeName=n[1-2] AutoDetect=off") == tree.cards(detects=False) == ()


def test_eight_cards_reach_the_controller_in_the_order_of_the_bus_with_links_and_cores(tree, monkeypatch):
    tree.nvidia(2, 3, 0, 1, 6, 7, 4, 5)
    library(
        monkeypatch, GetNvLinkState=lambda card, link: link < 3,
        GetNvLinkRemotePciInfo=lambda card, link: SimpleNamespace(domain=0, bus=card ^ (1, 1, 4)[link], device=0),
    )  # fmt: skip
    found = found_in(pack(account_of(tree.cards(), 8, NEWEST), NEWEST), NEWEST)
    assert names(tree.cards()[5]) == "nvidia7"
    assert (len(found), found[5].index, found[5].cores, found[5].links) == (8, 5, 0b1100, (0, 1, 0, 0, 2, 0, 0, 0))
    assert tree.cards(conf="AutoDetect=nvidia")[5].links == ""


def test_mig_instances_are_cards_that_have_their_parents_file_in_common(tree, monkeypatch):
    tree.nvidia(0, 1)
    minors = {"gi1": 12, "gi1/ci0": 13, "gi2": 21, "gi2/ci0": 22}
    tree.write("proc/driver/nvidia-caps/mig-minors", "\n".join(f"gpu0/{k}/access {v}" for k, v in minors.items()))
    library(
        monkeypatch, GetMigMode=lambda card: [card == 0] * 2, GetMaxMigDeviceCount=lambda card: 7,
        GetMigDeviceHandleByIndex=lambda card, n: f"MIG-{n + 1}" if n < 2 else _lacks(), GetUUID=str,
        GetGpuInstanceId=lambda mig: mig[-1], GetComputeInstanceId=lambda mig: 0, GetName=lambda mig: "A MIG 3g.20gb",
    )  # fmt: skip
    cards = tree.cards("gpu:3g.20gb:2,gpu:a100:1")
    seen = sight(cards, 0b010, 3)
    assert gres_text(cards) == "gpu:3g.20gb:2,gpu:a100:1"
    assert seen.variables[0]["CUDA_VISIBLE_DEVICES"] == "MIG-2"
    assert [Path(each).name for each in seen.denied] == ["nvidia-cap12", "nvidia-cap13", "nvidia1"]


def test_amd_cards_are_named_to_rocm_alone(tree):
    for n in range(2):
        tree.drm(n, vendor="0x1002", product_name="Instinct MI210", local_cpulist="0-7")
    cards = tree.cards()
    assert [(e.type, names(e), e.cores) for e in cards][1] == ("instinct_mi210", "renderD129 card1", 0)
    told = {"ROCR_VISIBLE_DEVICES": "0", "SLURM_JOB_GPUS": "1", "SLURM_GPUS_ON_NODE": "1"}
    assert sight(cards, 0b10, 2).variables == (told,)
    assert tree.cards(conf="\n".join(lines_for("n1", cards))) == tree.cards(conf="AutoDetect=rsmi") == cards


def test_neuron_devices_are_found(tree):
    tree.write("sys/devices/virtual/neuron_device/neuron0/info/architecture/device_name", "Trainium1")
    assert gres_text(tree.cards(conf="AutoDetect=nrt")) == "gpu:trainium1:1"


def test_flurm_nodes_detect_prints_the_lines(tree):
    assert "no GPU" in CliRunner().invoke(command, ["detect", "--root", tree.root]).output
    tree.nvidia(0, 1)
    printed = CliRunner().invoke(command, ["detect", "--root", tree.root]).output
    assert "Gres=gpu:nvidia_a100-sxm4-40gb:2\n" in printed and f"File={tree.root}/dev/nvidia1 " in printed


def test_declared_gpus_that_are_not_found_are_counted_unless_detection_is_asked_for(tree):
    assert [(each.count, each.files) for each in tree.cards("gpu:2")] == [(2, ())]
    assert tree.cards("gpu:2", conf="AutoDetect=full") == ()


def test_gpus_that_a_slurm_conf_declares_must_be_found_as_by_slurmd(tree):
    assert gres_text(tree.cards("gpu:2,nic:1", as_slurmd=True)) == "nic:1"
    for conf in ("AutoDetect=off", "Name=gpu Count=2"):
        assert [(each.count, each.files) for each in tree.cards("gpu:2", conf, as_slurmd=True)] == [(2, ())]


def test_a_line_goes_before_what_is_found_and_says_which_card_is_shared(tree):
    tree.nvidia(0, 1)
    cards = tree.cards(conf="AutoDetect=nvidia\nName=gpu Type=x File=DEV/nvidia1\nName=shard Count=6 File=DEV/nvidia1")
    assert [(each.type[0], each.count) for each in cards] == [("n", 1), ("x", 1), ("n", 0), ("x", 6)]
    (told,) = sight(cards, 0b10, 2, "shard", 2, hides=False).variables
    assert (told["CUDA_VISIBLE_DEVICES"], told["SLURM_SHARDS_ON_NODE"]) == ("1", "2")


@pytest.mark.parametrize(
    "wrong", ["Count=x", "Count=3 File=/a[0-1]", "File=/a[0-", "Cores=3-1", "Links=x", "Flags=fast", "AutoDetect=any"]
)
def test_a_wrong_line_is_named(tree, wrong):
    with pytest.raises(ConfigError, match=rf"gres.conf:1: {wrong.partition('=')[0]} .*expected"):
        tree.cards(conf=f"Name=gpu {wrong}")


def test_a_card_that_is_named_twice_is_refused(tree):
    with pytest.raises(ConfigError, match="twice"):
        tree.cards(conf="Name=gpu Type=a File=/a[0-1]\nName=gpu Type=b File=/a1")


def test_a_job_keeps_its_card_when_another_vanishes_and_gets_none_by_a_number_that_has_shifted(tree):
    tree.nvidia(0, 1, 2)
    cards = tree.cards()
    (tree.root / "dev/nvidia0").unlink()
    assert len(account_of(cards, 8, NEWEST).rec) == 2
    assert sight(cards, 0b010, 3).denied == sight(cards, 0b01, 2).denied == (*cards[0].files, *cards[2].files)
    with pytest.raises(CardsDiffer):
        sight(cards[1:], 0b010, 3)


@pytest.mark.parametrize(
    ("wish", "places"),
    [
        ("closest", [[2], [0, 1]]),
        ("verbose,single:1", [[2], [0]]),
        ("a100:per_task:1", [[2], [0]]),
        ("map:1,0", [[1], [0]]),
        ("none", [[0, 1, 2]] * 2),
        ("map_gpu:x", [[0, 1, 2]] * 2),
    ],
)
def test_tasks_are_shown_the_cards_near_their_cores(wish, places):
    assert bound(wish, [0b0011, 0b0011, 0b1100], [0b0100, 0b0001], [0, 1, 2]) == places


def test_a_task_that_is_bound_to_a_card_of_others_has_the_first_of_its_own_and_is_told_so():
    cards = tuple(Card(name="gpu", files=(f"/dev/card{number}",)) for number in range(4))
    state = GresJobState(plugin_id=plugin_id("gpu"), gres_bit_alloc=[Bits(4, 0b1100)], gres_cnt_node_alloc=[2])
    seen = sight_of(Equipment(cards), [state], 0, [0, 0], "gres/gpu:map_gpu:0,3")
    assert [each["SLURM_STEP_GPUS"] for each in seen.variables] == ["2", "3"]
    assert seen.notices == (
        "gpu-bind: task 0 is bound to devices 2, because the binding matches none of the step's devices",
        "",
    )


def test_a_job_on_a_node_without_cards_is_not_told_of_those_of_the_job_that_submitted_it():
    assert sight_of(Equipment(), [], 0).inherited({"SLURM_GPUS_ON_NODE": "1", "SLURM_JOB_GPUS": "0"}) == {}
