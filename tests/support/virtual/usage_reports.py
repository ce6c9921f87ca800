"""Usage reports and statements of pools in virtual time."""

from pathlib import Path

import msgspec

from licraft.server.usage.name_removal import remove_expired_names
from licraft.server.usage.report_jobs import NameRemovalJob, ReportJob, StatementJob
from licraft.server.usage.report_worker import compute_report
from licraft.server.usage.statement_usage import compute_monthly_usage


def run_job(_, text):
    """Stands in for `_ReportProcess.run`, without a child process."""
    job = msgspec.json.decode(text, type=ReportJob | StatementJob | NameRemovalJob)
    if isinstance(job, NameRemovalJob):
        remove_expired_names(Path(job.folder), job.period)
        return 0, b""
    compute = compute_report if isinstance(job, ReportJob) else compute_monthly_usage
    return 0, msgspec.json.encode(compute(job, lambda _: None))
