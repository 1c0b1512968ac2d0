"""Tests of pickling the functions and classes of `__main__` for workers."""

import pickle
import subprocess
import sys
import urllib.parse

import pytest

from flurm.calls.pickling import dumps

PROGRAM = """
import functools

@functools.lru_cache(maxsize=64)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

@functools.singledispatch
def total(value):
    return value

@total.register(list)
def _(values):
    return sum(map(total, values))

class Model:
    @functools.cached_property
    def weight(self):
        return 5

    @functools.cache
    def times(self, n):
        return self.weight * n
"""


@pytest.mark.parametrize("call", ["fibonacci(10)", "total([50, [2, 3]])", "Model().times(11)"])
def test_functools_decorated_functions_are_pickled_by_value(call):
    namespace = {"__name__": "__main__"}
    exec(f"{PROGRAM}\ncall = lambda: {call}", namespace)
    assert pickle.loads(dumps(namespace["call"]))() == 55


def test_cached_module_function_is_pickled_by_reference():
    assert pickle.loads(dumps(urllib.parse.urlsplit)) is urllib.parse.urlsplit


def test_unpickling_result_does_not_modify_callers_class():
    namespace = {"__name__": "__main__"}
    exec("RATE = 1\nclass Model:\n    made = 0\n    def rate(self): return RATE", namespace)
    worker = """if True:
        import pickle, sys
        from flurm.calls.pickling import dumps
        Model = pickle.load(sys.stdin.buffer)
        Model.made += Model().rate()
        sys.stdout.buffer.write(dumps(Model()))
    """
    result = pickle.loads(subprocess.check_output([sys.executable, "-c", worker], input=dumps(namespace["Model"])))
    namespace["RATE"] = 2
    assert (type(result), result.rate(), result.made) == (namespace["Model"], 2, 0)
