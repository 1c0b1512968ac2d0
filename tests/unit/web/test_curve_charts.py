"""Charts of odd curves, and the paths of event files that a node sends."""

import re

import pytest

from flurm.client.errors import CommandError
from flurm.client.event_files import check_event_path
from flurm.client.sweeps.metrics import Metrics
from flurm.web.pages.curve_charts import build_curve_charts
from protocol.curve_summary import add_lines
from protocol.curves import Curves


def chart_of(*texts, is_log=False):
    files = {str(number): Curves() for number in range(len(texts))}
    for content, text in zip(files.values(), texts, strict=True):
        add_lines(content, text.encode())
    (chart,) = build_curve_charts(files, has_bands=True, is_log=is_log)
    return chart


@pytest.mark.parametrize(
    "values", [["1"], ["2", "2"], ["NaN"], ["1e308", "-1e308", "1"], ["5e-324", "0"], ["1", '"a"']]
)
@pytest.mark.parametrize("is_log", [False, True])
def test_odd_values_stay_inside_the_chart(values, is_log):
    (line,) = chart_of("\n".join(f'{{"y": {value}}}' for value in values), is_log=is_log).lines
    assert all(0 <= int(number) <= 1000 for number in re.findall("[^ ,]+", line.points))


def test_lines_of_several_jobs_share_their_axes():
    chart = chart_of('{"step": 0, "y": 4}\n{"step": 5, "y": 2}', '{"step": 10, "y": 0}', '{"step": 1}')
    assert [line.points for line in chart.lines] == ["0,0 0,0 500,500 500,500", "1000,1000 1000,1000 1000,1000"]
    assert (chart.x_range, chart.y_range) == (("0", "10"), ("0", "4"))


def test_logarithmic_scale_spaces_powers_evenly_and_leaves_out_zero():
    chart = chart_of('{"y": 100}\n{"y": 10}\n{"y": 1}\n{"y": 0}', is_log=True)
    assert (chart.lines[0].points, chart.y_range) == ("0,0 0,0 333,500 667,1000", ("1", "100"))
    assert chart.lacks_low_values


def test_final_metrics_prevail_over_the_last_line():
    assert Metrics({"loss": 1}).with_last_values({"loss": 2, "step": 9}, "") == Metrics({"loss": 1, "step": 9})


@pytest.mark.parametrize(
    "path", ["/etc/tfevents", "../tfevents", "a/../../tfevents", ".bashrc", "tfevents/x", "tfevents\0"]
)
def test_node_cannot_name_another_local_file(path):
    with pytest.raises(CommandError, match="unexpected path"):
        check_event_path(path)
