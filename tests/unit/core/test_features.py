"""Feature expressions."""

import pytest

from flurm.core.records.enums import Refusal
from flurm.core.select.features import (
    AllOf,
    Feature,
    FeatureExpressionError,
    Variant,
    check,
    names_in,
    parse,
    variants,
    which_match,
)


def matches(text, node_features):
    return which_match(text, [("other",), tuple(node_features)])[1]


@pytest.mark.parametrize(
    ("expression", "node", "expected"),
    [
        ("a", {"a"}, True),
        ("a", {"b"}, False),
        ("a&b", {"a"}, False),
        ("a,b", {"a", "b"}, True),
        ("a|b", {"b"}, True),
        ("a|b&c", {"a"}, False),
        ("a|b,c", {"a", "c"}, True),
        ("(a|b&c)", {"a"}, False),
        ("a|(b&c)", {"a"}, True),
        ("a&b|c", {"c"}, True),
        ("a&b|c", {"b"}, False),
        ("a&b|c&d", {"a", "b"}, False),
        ("a&b|c&d", {"a", "b", "d"}, True),
        ("a|b&c|d", {"a"}, False),
        ("(a|b)&c", {"a"}, False),
        ("(a|b)&c", {"b", "c"}, True),
        ("[a|b]", {"b"}, True),
        (" a & b ", {"a", "b"}, True),
        (None, set(), True),
        ("", set(), True),
    ],
)
def test_a_node_matches_by_its_features(expression, node, expected):
    assert matches(expression, node) is expected


def test_brackets_produce_one_variant_per_alternative():
    a, b, c = Feature("a"), Feature("b"), Feature("c")
    assert variants("[a|b]&c") == (Variant(AllOf((a, c))), Variant(AllOf((b, c))))


def test_counted_features_do_not_constrain_other_nodes():
    assert variants("[a*1&b*2]") == (Variant(None, (("a", 1), ("b", 2))),)
    assert variants("a*2&b") == (Variant(Feature("b"), (("a", 2),)),)


@pytest.mark.parametrize(
    "text",
    [
        *("&a", "&", "a&,", "a||b", "(a|)", "[a|b|]", "[a*1&b*1&]", "(a&"),
        *("[a", "a]", "(a", "a)", "*2", "a**2", "a*x", "a b", "[]", "(" * 50 + "a"),
    ],
)
def test_malformed_expression_is_rejected(text):
    with pytest.raises(FeatureExpressionError):
        parse(text)
    assert check(text, {"a", "b"}) is Refusal.INVALID_FEATURE


@pytest.mark.parametrize("operator", "&,|")
@pytest.mark.parametrize("text", ["a", "a|b", "a&b", "(a|b)", "[a|b]", "a*1"])
def test_trailing_operator_is_ignored(text, operator):
    assert parse(text + operator) == parse(text)


def test_unknown_feature_is_rejected():
    assert check("a|nope", {"a"}) is Refusal.INVALID_FEATURE
    assert check("a*2&(b|c)", {"a", "b", "c"}) is None
    assert check(None, set()) is None
    assert names_in(parse("a*2&(b|[c|d])")) == {"a", "b", "c", "d"}


def test_repeated_terms_are_merged():
    assert variants("&".join(["a*1", "b", "a*3", "b"] * 500)) == (Variant(Feature("b"), (("a", 3),)),)
    assert parse("|".join(["a"] * 1000)) == Feature("a")


def test_rejected_expression_is_not_cached():
    cache_size = parse.cache_info().currsize
    assert check("&".join(f"x{number}" for number in range(100)), {"a"}) is Refusal.INVALID_FEATURE
    assert parse.cache_info().currsize == cache_size


def test_a_group_may_be_counted():
    both = AllOf((Feature("a"), Feature("c")))
    assert variants("[(a&c)*2&b*1]") == (Variant(None, ((both, 2), ("b", 1))),)
    assert check("(a|c)*2", {"a", "c"}) is None
    assert matches("(a&c)*2", {"a", "c"}) and not matches("(a&c)*2", {"a"})


def test_long_chain_of_alternating_operators_is_evaluated():
    assert matches("a&b|" * 1000 + "c", {"c"})
    assert not matches("a&b|" * 1000 + "c", {"a"})
