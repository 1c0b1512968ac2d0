"""Functions of a main program, as a worker gets them."""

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
def test_what_functools_has_decorated_travels_whole(call):
    names = {"__name__": "__main__"}
    exec(f"{PROGRAM}\ncall = lambda: {call}", names)
    assert pickle.loads(dumps(names["call"]))() == 55


def test_a_cached_function_of_a_module_is_imported():
    assert pickle.loads(dumps(urllib.parse.urlsplit)) is urllib.parse.urlsplit


def test_a_result_leaves_the_programs_class_as_it_is():
    names = {"__name__": "__main__"}
    exec("RATE = 1\nclass Model:\n    made = 0\n    def rate(self): return RATE", names)
    worker = """if True:
        import pickle, sys
        from flurm.calls.pickling import dumps
        Model = pickle.load(sys.stdin.buffer)
        Model.made += Model().rate()
        sys.stdout.buffer.write(dumps(Model()))
    """
    result = pickle.loads(subprocess.check_output([sys.executable, "-c", worker], input=dumps(names["Model"])))
    names["RATE"] = 2
    assert (type(result), result.rate(), result.made) == (names["Model"], 2, 0)
