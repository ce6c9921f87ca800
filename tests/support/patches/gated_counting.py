"""A server patch that holds usage reports until the test releases them.

While the file `gate` exists in the server's data directory, a report stays at 40%, and the worker
process creates the file `counting-PID` there. If `gate` contains `memory`, the worker exceeds its
memory limit. The file `summary-gate` holds the job that builds summaries in the same way.
"""

import os
import sys
import time
from pathlib import Path

from licraft.server.usage import report_worker

_compute_report = report_worker.compute_report
_build_summary = report_worker.load_or_build_summary


def install() -> None:
    """Make the server run this file as its report worker."""
    from licraft.server.admin.views import usage_reports

    usage_reports.COMMAND = (sys.executable, "-P", __file__)
    usage_reports.RESPONSE_WAIT_S = 0.2
    usage_reports.FIRST_SUMMARY_CHECK_S = 0.0


def _compute_gated_report(job, tell):
    data = Path(job.folder).parent
    if (data / "gate").exists():
        if (data / "gate").read_text() == "memory":
            bytes(report_worker.MEMORY_LIMIT_BYTES)
        (data / f"counting-{os.getpid()}").touch()
    while (data / "gate").exists():
        tell(0.4)
        time.sleep(0.05)
    return _compute_report(job, tell)


def _build_gated_summary(log):
    data = next(path for path in log.parents if path.name == "usage").parent
    while (data / "summary-gate").exists():
        (data / f"counting-{os.getpid()}").touch()
        time.sleep(0.05)
    return _build_summary(log)


if __name__ == "__main__":
    report_worker.load_or_build_summary = _build_gated_summary
    report_worker.compute_report = _compute_gated_report
    report_worker.main()
