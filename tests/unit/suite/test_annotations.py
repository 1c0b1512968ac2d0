"""Annotations that are read at run time can be evaluated, also where a field or method hides a type's name."""

import importlib
import inspect
import pkgutil
from annotationlib import get_annotations

import flurm.aio
import flurm.api
import flurm.testing
import protocol.messages
from protocol.schema import Record


def test_every_message_has_an_annotation_for_each_field():
    for found in pkgutil.iter_modules(protocol.messages.__path__, f"{protocol.messages.__name__}."):
        for _, kind in inspect.getmembers(importlib.import_module(found.name), inspect.isclass):
            if issubclass(kind, Record):
                assert {name for base in kind.__mro__ for name in get_annotations(base)} >= {*kind.__struct_fields__}


def test_every_public_function_has_a_signature():
    public = [getattr(module, name) for module in (flurm.api, flurm.aio, flurm.testing) for name in module.__all__]
    methods = [method for each in filter(inspect.isclass, public) for method in vars(each).values()]
    signatures = [*map(inspect.signature, filter(inspect.isfunction, [*public, *methods]))]
    assert len(signatures) > 50
