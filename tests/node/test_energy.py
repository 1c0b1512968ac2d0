"""Energy, from files laid out as the kernel's powercap has them."""

from actors.node_daemon.usage import gathered
from flurm.node.energy import Energy
from flurm.node.meter import Meter
from flurm.node.spec import Usage

ZONES = {"0": "package-0", "0:0": "core", "0:1": "dram", "1": "psys"}


def counters_at(powercap, joules):
    for number, name in ZONES.items():
        (zone := powercap / f"intel-rapl:{number}").mkdir(exist_ok=True)
        for file, content in {"name": name, "energy_uj": joules * 10**6, "max_energy_range_uj": 10**8 - 1}.items():
            (zone / file).write_text(f"{content}\n")


def test_a_step_is_charged_processors_and_memory_once_also_where_a_counter_goes_round(tmp_path):
    counters_at(tmp_path, 90)
    meter = Meter()
    meter.energy = Energy(tmp_path)
    counters_at(tmp_path, 20)
    meter.finish([1, 2], None)
    assert gathered(Usage(tasks=tuple(meter.most.items()))).energy_consumed_energy == 2 * 30


def test_a_machine_without_counters_has_drawn_nothing(tmp_path):
    assert Energy(tmp_path / "none").joules() == 0
