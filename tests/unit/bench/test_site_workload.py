"""The jobs, configuration and options of the site benchmark."""

import hashlib
from collections import Counter
from dataclasses import astuple
from ipaddress import ip_address
from itertools import chain, islice
from pathlib import Path

import pytest

from bench.site_load.load import start_times
from bench.site_load.options import MAX_NODES, MIN_NODES, Options, parse_options
from bench.site_load.runner import plan_phases
from bench.site_load.site import CORES, GPUS, MAX_MINUTES, MEMORY_MIB, Site
from bench.site_load.workload import generate_batches, running_jobs
from protocol.hostlist import expand


def first_jobs(**options):
    return list(islice(chain.from_iterable(generate_batches(Site(Options(**options)), seed=1)), 2000))


def test_workload_is_the_one_behind_the_published_figures():
    text = repr([astuple(job)[:-2] for job in first_jobs()])
    assert hashlib.sha256(text.encode()).hexdigest().startswith("51f1664a45846b17")


def test_mixes_differ_in_the_number_of_distinct_requests():
    counts = [len({job.resource_request for job in first_jobs(mix=mix)}) for mix in ("site", "round", "uniform")]
    assert counts[0] > counts[1] > counts[2] == 1


@pytest.mark.parametrize(("nodes", "mix"), [(MIN_NODES, "site"), (1000, "site"), (MIN_NODES, "uniform")])
def test_running_jobs_take_every_core_and_fit_their_nodes(nodes, mix):
    site, cores, memory_mib, gpus = Site(Options(nodes=nodes, mix=mix)), Counter(), Counter(), Counter()
    for job in running_jobs(site):
        for node in expand(job.required_nodes):
            assert (job.partition == "gpu") == (node in site.gpu_nodes)
            cores[node] += CORES if job.is_exclusive else job.tasks * job.cpus_per_task
            memory_mib[node] += job.memory_mib
            gpus[node] += job.gpus
    assert cores == dict.fromkeys(site.workload_nodes, CORES)
    assert max(memory_mib.values()) <= MEMORY_MIB and max(gpus.values()) <= GPUS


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
    assert list(plan_phases("slurmctld", "site", options)) == ["setup", "fill", "busy", "busy@2"]
    assert list(plan_phases("flurm", "site", options)) == ["setup", "fill", "busy"]


def test_selected_phases_run_only_the_stages_and_phases_that_they_need():
    assert parse_options(["--phases", "short"]).stages == ["throughput"]
    options = parse_options(["--phases", "burst,empty"])
    plans = [list(plan_phases("flurm", stage, options)) for stage in options.stages]
    assert plans == [["setup", "empty"], ["setup", "fill", "burst"]]


def test_options_override_those_of_the_large_site():
    options = parse_options(["--jobs", "50000", "--large"])
    assert (options.nodes, options.jobs, options.only) == (5000, 50_000, "flurm")


def test_description_states_the_interval_and_changed_settings():
    options = parse_options(["--sched-min-interval", "5", "--without", "sprio", "--runs", "3"])
    assert options.describe().endswith("`sched_min_interval=5`, `--without sprio`")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--phases lunch", "unknown phase: lunch"),
        ("--copies 2", "needs --only flurm"),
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
