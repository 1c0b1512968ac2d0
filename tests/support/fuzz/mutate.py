"""A small mutation fuzzer, used when atheris is not installed.

The mutations target formats with length and count fields: changed bits and bytes, boundary values (0, 1, 2^31, 2^32-1)
at any offset, deletions, duplications, and splices from other seed inputs. The same random seed gives the same inputs.
"""

from collections.abc import Callable, Iterator
from random import Random

__all__ = ["mutations"]

_BOUNDARY_VALUES = tuple(
    value.to_bytes(width, "big")
    for width in (2, 4)
    for value in (0, 1, (1 << 8 * width - 1) - 1, 1 << 8 * width - 1, (1 << 8 * width) - 2, (1 << 8 * width) - 1)
)


def mutations(seeds: list[bytes], random: Random) -> Iterator[bytes]:
    """Yield the seed inputs, then endless mutations of them, spread evenly over the targets."""
    yield from seeds
    targets: dict[int, list[bytes]] = {}
    for seed in seeds:
        targets.setdefault(seed[0], []).append(seed)
    choices = list(targets.values())
    while True:
        data = bytearray(random.choice(random.choice(choices)))
        for _ in range(random.choice((1, 1, 1, 2, 4))):
            random.choice(_MUTATORS)(data, random, seeds)
        yield bytes(data)


def _flip_bit(data: bytearray, random: Random, _: list[bytes]) -> None:
    if len(data) > 1:
        data[random.randrange(1, len(data))] ^= 1 << random.randrange(8)


def _replace_byte(data: bytearray, random: Random, _: list[bytes]) -> None:
    if len(data) > 1:
        data[random.randrange(1, len(data))] = random.choice((0, 1, 0x7F, 0x80, 0xFF, random.randrange(256)))


def _write_boundary_value(data: bytearray, random: Random, _: list[bytes]) -> None:
    value = random.choice(_BOUNDARY_VALUES)
    if len(data) > len(value):
        start = random.randrange(1, len(data) - len(value) + 1)
        data[start : start + len(value)] = value


def _delete_range(data: bytearray, random: Random, _: list[bytes]) -> None:
    if len(data) > 2:
        start = random.randrange(1, len(data))
        del data[start : start + random.choice((1, 2, 4, 8, len(data)))]


def _duplicate_range(data: bytearray, random: Random, _: list[bytes]) -> None:
    if len(data) > 2:
        start = random.randrange(1, len(data))
        data[start:start] = data[start : start + random.randrange(1, 64)]


def _splice_from_seed(data: bytearray, random: Random, seeds: list[bytes]) -> None:
    other = random.choice(seeds)
    if len(data) > 1 and len(other) > 1:
        start, offset = random.randrange(len(other)), random.randrange(1, len(data))
        chunk = other[start : start + random.randrange(1, 64)]
        data[offset : offset + random.choice((0, len(chunk)))] = chunk


_MUTATORS: tuple[Callable[[bytearray, Random, list[bytes]], None], ...] = (
    _flip_bit,
    _replace_byte,
    _write_boundary_value,
    _write_boundary_value,
    _delete_range,
    _duplicate_range,
    _splice_from_seed,
)
