"""Fuzz every decoder of network input for a given time.

With atheris (the `fuzz` extra), fuzzing is coverage-guided; otherwise inputs are mutated at random. An input that
violates an invariant is saved in the current directory (or --save), the command to replay it is printed, and the run
exits with status 1.

    python -m tests.support.fuzz --seconds 3600
    python -m tests.support.fuzz --replay crash-1234abcd
"""

import argparse
import hashlib
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.support.fuzz.mutate import mutations

INPUT_TIMEOUT_S = 10


class FuzzResult(NamedTuple):
    """The number of inputs per target, and the first failing input with its exception, if any."""

    inputs: Counter[str]
    failing: bytes | None = None
    error: Exception | None = None


def fuzz(seconds: float, seed: int, progress_s: float = 60) -> FuzzResult:
    """Run mutated inputs for `seconds` or until one fails."""
    from tests.support.fuzz.targets import run_input, seed_inputs, target_name

    random = Random(seed)
    inputs: Counter[str] = Counter()
    corpus = list(seed_inputs(random, bodies_per_type=3))
    random.shuffle(corpus)
    corpus[:0] = {target_name(data): data for data in corpus}.values()  # Reach every target early, even on a slow host.
    started_s = reported_s = time.monotonic()
    for data in mutations(corpus, random):
        input_start_s = time.monotonic()
        if input_start_s - started_s > seconds:
            break
        inputs[target_name(data)] += 1
        try:
            run_input(data)
            if (elapsed_s := time.monotonic() - input_start_s) > INPUT_TIMEOUT_S:
                raise TimeoutError(f"one input of {len(data)} bytes took {elapsed_s:.0f} s")
        except Exception as error:
            return FuzzResult(inputs, data, error)
        if input_start_s - reported_s > progress_s:
            reported_s = input_start_s
            print(f"{input_start_s - started_s:.0f} s: {inputs.total()} inputs", flush=True)
    return FuzzResult(inputs)


def _make_saving_runner(save_dir: Path) -> Callable[[bytes], None]:
    from tests.support.fuzz.targets import run_input

    def run_and_save_failure(data: bytes) -> None:
        try:
            run_input(data)
        except Exception:
            print(_replay_hint(save_failing_input(data, save_dir)), flush=True)
            raise

    return run_and_save_failure


def _replay_hint(path: Path) -> str:
    return f"saved; to play it again: python -m tests.support.fuzz --replay {path}"


def fuzz_with_atheris(seconds: int, save_dir: Path) -> None:
    """Run coverage-guided fuzzing with atheris. This never returns, because libFuzzer exits the process.

    All of `protocol` is instrumented, including generated decoders as they are compiled.
    """
    import atheris

    with atheris.instrument_imports(include=["protocol"]):
        from protocol import compiler
        from tests.support.fuzz.targets import seed_inputs

    original_compile = compiler._compile

    def compile_instrumented(record: type, version: int) -> compiler.Codec:
        codec = original_compile(record, version)
        return codec._replace(unpack=atheris.instrument_func(codec.unpack))

    compiler._compile = compile_instrumented
    with tempfile.TemporaryDirectory(prefix="flurm-fuzz-") as corpus:
        for index, data in enumerate(seed_inputs(Random(1))):
            (Path(corpus) / f"{index:05}").write_bytes(data)
        options = [
            f"-max_total_time={seconds}",
            f"-artifact_prefix={save_dir}/",
            f"-timeout={6 * INPUT_TIMEOUT_S}",
            "-rss_limit_mb=2048",
        ]
        options += ["-max_len=8192", "-len_control=0", "-print_final_stats=1", corpus]
        atheris.Setup([sys.argv[0], *options], _make_saving_runner(save_dir))
        atheris.Fuzz()


def save_failing_input(data: bytes, save_dir: Path) -> Path:
    """Write a failing input to `save_dir` and return its path."""
    path = save_dir / f"crash-{hashlib.sha1(data).hexdigest()[:12]}"
    path.write_bytes(data)
    return path


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.fuzz", description=__doc__.split("\n")[0])
    parser.add_argument("--seconds", type=int, default=30, help="how long to go on (30)")
    parser.add_argument("--seed", type=int, default=1, help="which mutations, where atheris is not used (1)")
    parser.add_argument("--save", type=Path, default=Path(), help="directory for inputs that fail (here)")
    parser.add_argument("--replay", type=Path, help="play one saved input again instead")
    parser.add_argument("--plain", action="store_true", help="mutations alone, even where atheris is installed")
    options = parser.parse_args()
    if options.replay:
        from tests.support.fuzz.targets import run_input, target_name

        data = options.replay.read_bytes()
        print(f"target {target_name(data)}, {len(data)} bytes")
        run_input(data)
        return 0
    if not options.plain:
        try:
            fuzz_with_atheris(options.seconds, options.save)
        except ImportError:
            print("atheris is not installed: mutations alone", flush=True)
    result = fuzz(options.seconds, options.seed)
    print(f"{result.inputs.total()} inputs:", ", ".join(f"{name} {n}" for name, n in sorted(result.inputs.items())))
    if result.failing is None:
        return 0
    traceback.print_exception(result.error)
    print(_replay_hint(save_failing_input(result.failing, options.save)))
    return 1


if __name__ == "__main__":
    sys.exit(main())
