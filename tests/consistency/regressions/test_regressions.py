"""Pools agree with the model on the traces that once exposed a fault in either of them."""

import pytest

from consistency.regressions.trace_files import list_traces, parse_trace
from consistency.run import Run
from consistency.site_run import SiteRun


@pytest.mark.gate
@pytest.mark.parametrize("text", [pytest.param(text, id=name) for name, text in list_traces()])
def test_a_trace_that_once_disagreed_agrees(text):
    configuration, all_views = parse_trace(text)
    make_run = SiteRun if configuration.site_servers else Run
    make_run(configuration, all_views).play()
