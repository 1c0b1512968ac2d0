"""Console input is compiled to Python, or rejected with the position of the error."""

import pytest

from flurm.console.source import GUARDS, ConsoleSyntaxError, compile_input, to_python


def evaluate(source: str) -> object:
    statements, value = compile_input(source)
    names: dict[str, object] = dict(GUARDS)
    if statements is not None:
        exec(statements, names)
    return eval(value, names) if value is not None else None


@pytest.mark.parametrize(
    ("documented", "python"),
    [
        ("flurm:status().", "status()"),
        ("flurm_scheduler:debug_job(12345).", "scheduler.debug_job(12345)"),
        ('flurm_node_manager:register_test("node001").', 'node_manager.register_test("node001")'),
        ("logger:set_module_level(flurm_protocol, debug).", "log.set_module_level('flurm_protocol', 'debug')"),
        ("recon:proc_count(memory, 10).", "recon.proc_count('memory', 10)"),
        ("flurm_x:f(true, undefined)", "x.f(True, None)"),
        ("status()", "status()"),
        ("{1: 2}[1]", "{1: 2}[1]"),
    ],
)
def test_documented_erlang_syntax_is_translated_to_python(documented, python):
    assert to_python(documented) == python


def test_statements_run_and_the_last_expression_is_the_value():
    assert evaluate("x = 20\nx += 1\nx *= 2\nx") == 42


@pytest.mark.parametrize("source", ["9**9**9", "x = 1 << 10**9", "'x' * 10**12", "[0] * 10**9", "sum(range(10**12))",
                                   "pow(9, 10**9)"])  # fmt: skip
def test_operation_that_would_stall_interpreter_is_rejected(source):
    with pytest.raises(OverflowError, match="would have more than"):
        evaluate(source)


ORDINARY = {
    "2**10": 1024,
    "'ab' * 3": "ababab",
    "3 * 'a'": "aaa",
    "1 << 4": 16,
    "2.5 * 2": 5.0,
    "sum(range(1, 4))": 6,
    "pow(2, 5, 7)": 4,
}


@pytest.mark.parametrize(("source", "value"), ORDINARY.items())
def test_ordinary_arithmetic_matches_python(source, value):
    assert evaluate(source) == value


def test_syntax_error_includes_position():
    with pytest.raises(ConsoleSyntaxError, match=r"line 1, column"):
        compile_input("status(")


def test_deeply_nested_or_overlong_input_is_rejected():
    for source in ("(" * 500 + ")" * 500, "x" * 200_000, "a\0b"):
        with pytest.raises(ConsoleSyntaxError):
            compile_input(source)
