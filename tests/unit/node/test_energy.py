"""Tests of energy accounting, on files that imitate the kernel's powercap tree."""

from flurm.node.daemon.usage import to_jobacct
from flurm.node.energy import EnergyMeter
from flurm.node.step_events import MeasuredUsage
from flurm.node.stepd.jobacct_gather import UsageMeter

ZONES = {"0": "package-0", "0:0": "core", "0:1": "dram", "1": "psys"}


def write_counters(powercap, joules):
    """Set the energy counter of every RAPL zone to `joules`."""
    for number, name in ZONES.items():
        (zone := powercap / f"intel-rapl:{number}").mkdir(exist_ok=True)
        for file, content in {"name": name, "energy_uj": joules * 10**6, "max_energy_range_uj": 10**8 - 1}.items():
            (zone / file).write_text(f"{content}\n")


def test_package_and_dram_energy_count_once_across_counter_wraparound(tmp_path):
    write_counters(tmp_path, 90)
    meter = UsageMeter()
    meter.energy = EnergyMeter(tmp_path)
    write_counters(tmp_path, 20)
    meter.finish([1, 2], None)
    assert to_jobacct(MeasuredUsage(tasks=tuple(meter.peaks.items()))).energy_consumed_energy == 2 * 30


def test_energy_is_zero_without_counters(tmp_path):
    assert EnergyMeter(tmp_path / "none").read_joules() == 0
