"""Compilation of console input, with guards against operations that would stall the controller.

The input is Python or an Erlang-style call. For example, `flurm_scheduler:debug_job(12345).` becomes
`scheduler.debug_job(12345)`, and atoms among the arguments become strings.

A Python loop can be interrupted, but a single huge operation (`9**9**9`, `"x" * 10**11`, `sum(range(10**12))`) cannot,
and it blocks all other threads. Such operations are replaced with functions that check the size first. This only
prevents accidents: console code can import any module, and is restricted to root and the controller's user.
"""

import ast
import re
from types import CodeType
from typing import Any

MAX_BITS = 1 << 20
MAX_ITEMS = 10_000_000
MAX_LENGTH = 100_000

_CALL = re.compile(r"^\s*([a-z]\w*):([a-z]\w*)\s*\((.*)\)\s*\.?\s*$", re.DOTALL)
_ATOM = re.compile(r"""("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')|\b([a-z]\w*)\b(?!\s*[(:=.])""")
_ERLANG_CONSTANTS = frozenset({"true", "false", "undefined"})
_MODULES = {"flurm": "", "logger": "log.", "recon": "recon.", "observer": "observer."}


class ConsoleSyntaxError(ValueError):
    """The console input cannot be compiled. The message gives the position and reason."""


def compile_input(source: str) -> tuple[CodeType | None, CodeType | None]:
    """Compile console input to (statements, final expression), with None for an absent part.

    Raises ConsoleSyntaxError.
    """
    if len(source) > MAX_LENGTH:
        raise ConsoleSyntaxError(f"the input has {len(source)} characters, which exceeds the limit of {MAX_LENGTH}")
    try:
        tree = ast.parse(to_python(source), "<console>")
        tree = ast.fix_missing_locations(_GuardTransformer().visit(tree))
        last = tree.body.pop() if tree.body and isinstance(tree.body[-1], ast.Expr) else None
        statements = compile(tree, "<console>", "exec") if tree.body else None
        value = compile(ast.Expression(last.value), "<console>", "eval") if isinstance(last, ast.Expr) else None
    except SyntaxError as error:
        position = f" (line {error.lineno}, column {error.offset})" if error.lineno else ""
        raise ConsoleSyntaxError(f"{error.msg}{position}") from error
    except (ValueError, RecursionError, MemoryError) as error:
        raise ConsoleSyntaxError(str(error) or "the expression is nested too deeply") from error
    return statements, value


def to_python(source: str) -> str:
    """Translate an Erlang-style call to Python. Other input is only stripped of surrounding whitespace."""
    match = _CALL.match(source)
    if match is None:
        return source.strip()
    module, function, arguments = match.groups()
    prefix = _MODULES.get(module)
    if prefix is None:
        prefix = module.removeprefix("flurm_") + "."
    return f"{prefix}{function}({_ATOM.sub(_atom_to_literal, arguments)})"


def _atom_to_literal(match: re.Match[str]) -> str:
    """Convert a matched Erlang atom to a Python literal, leaving quoted strings unchanged."""
    quoted, word = match.groups()
    if quoted is not None:
        return quoted
    return {"true": "True", "false": "False", "undefined": "None"}[word] if word in _ERLANG_CONSTANTS else repr(word)


class _GuardTransformer(ast.NodeTransformer):
    """An AST transformer that replaces `**`, `<<` and `*` with size-checked functions."""

    _FUNCTIONS: dict[type[ast.operator], str] = {ast.Pow: "__power", ast.LShift: "__shifted", ast.Mult: "__times"}

    def visit_BinOp(self, node: ast.BinOp) -> ast.AST:
        """Replace `**`, `<<` or `*` in console input with a call that limits the result's size."""
        self.generic_visit(node)
        name = self._FUNCTIONS.get(type(node.op))
        if name is None:
            return node
        call = ast.Call(ast.Name(name, ast.Load()), [node.left, node.right], [])
        return ast.copy_location(call, node)

    def visit_AugAssign(self, node: ast.AugAssign) -> ast.AST:
        """Replace `**=`, `<<=` or `*=` in console input with a call that limits the result's size.

        Raises ConsoleSyntaxError if the target is not a plain name.
        """
        self.generic_visit(node)
        name = self._FUNCTIONS.get(type(node.op))
        if name is None:
            return node
        if not isinstance(node.target, ast.Name):
            raise ConsoleSyntaxError("the console does not support x[i] *= y; write x[i] = x[i] * y")
        call = ast.Call(ast.Name(name, ast.Load()), [ast.Name(node.target.id, ast.Load()), node.value], [])
        return ast.copy_location(ast.Assign([node.target], call), node)


def _checked_power(base: Any, exponent: Any) -> Any:
    """Return `base ** exponent`, raising OverflowError if an integer result would be huge."""
    if isinstance(base, int) and isinstance(exponent, int) and base.bit_length() * exponent > MAX_BITS:
        raise OverflowError(f"{base} ** {exponent} would have more than {MAX_BITS} bits")
    return base**exponent


def _checked_shift(value: Any, bits: Any) -> Any:
    """Return `value << bits`, raising OverflowError if an integer result would be huge."""
    if isinstance(value, int) and isinstance(bits, int) and value.bit_length() + bits > MAX_BITS:
        raise OverflowError(f"the result would have more than {MAX_BITS} bits")
    return value << bits


def _checked_multiply(left: Any, right: Any) -> Any:
    """Return `left * right`, raising OverflowError if that would be a huge integer or sequence."""
    if isinstance(left, int) and isinstance(right, int):
        if left.bit_length() + right.bit_length() > MAX_BITS:
            raise OverflowError(f"the result would have more than {MAX_BITS} bits")
        return left * right
    for sequence, times in ((left, right), (right, left)):
        if isinstance(times, int) and hasattr(sequence, "__len__") and len(sequence) * times > MAX_ITEMS:
            raise OverflowError(f"the result would have more than {MAX_ITEMS} items")
    return left * right


def _checked_range(*bounds: int) -> range:
    """Return `range(*bounds)`, or raise OverflowError if it has more than `MAX_ITEMS` numbers."""
    numbers = range(*bounds)
    if numbers and (numbers[-1] - numbers[0]) // numbers.step >= MAX_ITEMS:
        raise OverflowError(f"the range would have more than {MAX_ITEMS} numbers")
    return numbers


def _checked_builtin_pow(base: Any, exponent: Any, modulus: Any = None) -> Any:
    """Stand in for `pow` in console code, raising OverflowError for a huge integer result."""
    return pow(base, exponent, modulus) if modulus is not None else _checked_power(base, exponent)


GUARDS = {
    "__power": _checked_power,
    "__shifted": _checked_shift,
    "__times": _checked_multiply,
    "range": _checked_range,
    "pow": _checked_builtin_pow,
}
"""The functions that transformed code calls. They must be in its namespace."""
