"""The jobs, configuration and options of the site benchmark."""

import hashlib
from dataclasses import astuple
from ipaddress import ip_address
from itertools import chain, islice
from pathlib import Path

import pytest

from bench.site_load.load import start_times
from bench.site_load.options import MAX_NODES, MIN_NODES, Options, parse_options
from bench.site_load.runner import plan_phases
from bench.site_load.site import CORES, MAX_MINUTES, MEMORY_MIB, Site
from bench.site_load.workload import generate_batches
from protocol.hostlist import expand


def first_jobs(**options):
    return list(islice(chain.from_iterable(generate_batches(Site(Options(**options)), seed=1)), 2000))


def test_workload_is_the_one_behind_the_published_figures():
    text = repr([astuple(job) for job in first_jobs()])
    assert hashlib.sha256(text.encode()).hexdigest().startswith("51f1664a45846b17")


def test_mixes_differ_in_the_number_of_distinct_requests():
    counts = [len({job.resource_request for job in first_jobs(mix=mix)}) for mix in ("site", "round", "uniform")]
    assert counts[0] > counts[1] > counts[2] == 1


def test_every_job_fits_the_smallest_site():
    site = Site(Options(nodes=MIN_NODES))
    for job in first_jobs(nodes=MIN_NODES):
        assert job.nodes <= len(site.gpu_nodes if job.gpus else site.cpu_nodes)
        assert job.tasks * job.cpus_per_task <= CORES and job.memory_mib <= MEMORY_MIB
        assert all(1 < job.minutes <= MAX_MINUTES[partition] for partition in job.partition.split(","))


@pytest.mark.parametrize("nodes", [MIN_NODES, 5000, MAX_NODES])
def test_slurm_conf_gives_each_node_its_own_loopback_address(nodes):
    site, declared = Site(Options(nodes=nodes)), {}
    for line in site.slurm_conf(Path("/site"), 1, 6819, 0).splitlines():
        keys = dict(item.split("=", 1) for item in line.split())
        if keys.get("NodeName", "real") != "real":
            declared.update(zip(expand(keys["NodeName"]), expand(keys["NodeAddr"]), strict=True))
    assert declared == site.addresses
    assert len({address for address in declared.values() if ip_address(address).is_loopback}) == len(declared)


@pytest.mark.parametrize(("interval_s", "count"), [(0.9, 40), (60, 1)])
def test_operations_start_within_the_load_period(interval_s, count):
    times = start_times("probe", interval_s, 36)
    assert len(times) == count and 0 <= times[0] <= times[-1] <= 36


def test_timeouts_grow_with_the_site_but_do_not_shrink():
    assert Options(nodes=5000, jobs=200_000).scale_timeout(30) == 300
    assert Options(nodes=40, jobs=300).scale_timeout(30) == 30


def test_only_slurmctld_repeats_busy_for_further_intervals():
    options = parse_options(["--phases", "fill,busy", "--sched-min-interval", "1,2"])
    assert list(plan_phases("slurmctld", options)) == ["setup", "fill", "busy", "busy@2"]
    assert list(plan_phases("flurm", options)) == ["setup", "fill", "busy"]


def test_description_states_the_interval_and_changed_settings():
    options = parse_options(["--sched-min-interval", "5", "--without", "sprio", "--runs", "3"])
    assert options.describe().endswith("`sched_min_interval=5`, `--without sprio`")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--phases lunch", "unknown phase: lunch"),
        ("--phases busy", "need the phase fill"),
        ("--nodes 3", "must be between"),
        ("--rate 0", "must be positive"),
        ("--py-spy py-spy", "needs --output"),
        ("--output .", "already exists"),
        ("--sched-min-interval 1,2", "the last phase must be busy"),
    ],
)
def test_invalid_options_are_rejected(arguments, message, capsys):
    with pytest.raises(SystemExit):
        parse_options(arguments.split())
    assert message in capsys.readouterr().err
