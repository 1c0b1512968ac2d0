"""Parses integers in Slurm's configuration files: C syntax, with suffixes for powers of 1024."""

import re
from collections.abc import Callable

_NUMBER = re.compile(r"([+-]?)(0[xX][0-9a-fA-F]+|\d+)([kKmMgG]?)")
_UNLIMITED = ("unlimited", "infinite")
_SUFFIX_SHIFTS = {"": 0, "k": 10, "m": 20, "g": 30}


def uint_parser(bits: int) -> Callable[[str], int]:
    """Return a parser for unsigned integers of the given bit width, in C syntax."""
    max_value = (1 << bits) - 1

    def parse(text: str) -> int:
        """Parse an unsigned integer, where "unlimited" is the maximum. Raises ValueError if it is invalid."""
        if text.lower() in _UNLIMITED:
            return max_value
        match = _NUMBER.fullmatch(text)
        if match is None or (match[3] and bits < 32):
            raise ValueError(f"expected a whole number from 0 to {max_value}, or unlimited")
        number = _parse_c_integer(match[2]) << _SUFFIX_SHIFTS[match[3].lower()]
        if number > max_value or (match[1] == "-" and number):
            raise ValueError(f"expected a whole number from 0 to {max_value}, or unlimited")
        return number

    return parse


def _parse_c_integer(digits: str) -> int:
    """Parse a decimal, octal or hexadecimal C integer literal."""
    if digits.lower().startswith("0x"):
        return int(digits, 16)
    if digits.startswith("0") and len(digits) > 1:
        try:
            return int(digits, 8)
        except ValueError:
            raise ValueError("expected digits from 0 to 7: a number that begins with 0 is octal") from None
    return int(digits)
