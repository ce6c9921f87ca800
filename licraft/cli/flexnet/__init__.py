"""Shows a pool as FlexNet's tools show a license server, for the many programs that read those.

`report` has the text and knows nothing of a pool, `names` makes names safe for its readers, `pool`
makes a report of a pool's answers, `place` finds out which servers are meant, and `sisters` has the
commands of `lmutil` beside `lmstat`.
"""
