"""Script that runs the scenarios against real Slurm and writes the golden files.

Usage: `python -m tests.support.slurm.record_goldens [--release 22.05] [--check] [name part ...]`

With `--check` it writes nothing and compares the results with the existing files, to find unstable output. Requires
root, Debian's Slurm 22.05 packages and, for 24.11, a Debian 13 chroot (see chroots.py).
"""

import argparse
import difflib
import sys

from tests.support.slurm import golden
from tests.support.slurm.cluster import ALL_RELEASES, RealCluster, SandboxCluster
from tests.support.slurm.scenarios import Scenario, ScenarioStep, ScenarioStuckError, load_scenarios, run_scenario


def diff_transcripts(expected: list[ScenarioStep], actual: list[ScenarioStep]) -> str:
    """Return a unified diff of the terminal transcripts of two runs, or "" if they are equal."""
    expected_lines = "".join(step.as_text() for step in expected).splitlines()
    actual_lines = "".join(step.as_text() for step in actual).splitlines()
    return "\n".join(difflib.unified_diff(expected_lines, actual_lines, "real Slurm", "seen", lineterm="", n=4))


def main() -> int:
    """Record or check the golden files. Return 1 if a scenario got stuck or differed."""
    parser = argparse.ArgumentParser(description="record what real Slurm answers")
    parser.add_argument("--release", choices=ALL_RELEASES, action="append")
    parser.add_argument("--check", action="store_true", help="compare with the goldens instead of writing them")
    parser.add_argument("--show", action="store_true", help="print the transcripts")
    parser.add_argument("names", nargs="*", help="parts of scenario names (default: all)")
    args = parser.parse_args()
    selected = [s for s in load_scenarios() if not args.names or any(part in s.name for part in args.names)]
    failed = 0
    for release in args.release or ALL_RELEASES:
        failed += _record_release(release, [s for s in selected if s.applies_to(release)], args)
    return 1 if failed else 0


def _record_release(release: str, selected: list[Scenario], args: argparse.Namespace) -> int:
    """Record or check the scenarios for one release and return the number of failures."""
    shared: SandboxCluster | None = None
    failed = 0
    for scenario in selected:
        is_fresh = "fresh" in scenario.options
        if shared is not None and shared.conf != scenario.conf:
            shared.close()
            shared = None
        if is_fresh:
            cluster: SandboxCluster = RealCluster(release, scenario.conf)
        else:
            cluster = shared = shared or RealCluster(release, scenario.conf)
        try:
            steps = run_scenario(scenario, cluster)
        except ScenarioStuckError as error:
            print(f"STUCK {release} {scenario.name}: {error}", file=sys.stderr)
            failed += 1
            continue
        finally:
            if is_fresh:
                cluster.close()
        if args.show:
            print(f"== {release} {scenario.name}\n" + "".join(step.as_text() for step in steps))
        if not args.check:
            golden.save(release, scenario, steps)
        elif diff := diff_transcripts(golden.load(release, scenario), steps):
            print(f"DIFFERS {release} {scenario.name}\n{diff}", file=sys.stderr)
            failed += 1
    if shared is not None:
        shared.close()
    return failed


if __name__ == "__main__":
    sys.exit(main())
