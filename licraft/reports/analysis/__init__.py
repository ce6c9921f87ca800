"""Computation of usage and demand from the checkouts and denials in `usage_tables`.

`feature_timeline` computes the seats in use and in demand of one feature, with `denied_demand`.
`aggregation` sums by hour, day and month, `group_usage` by user, host or group, and `product_usage`
by product. `named_usage` counts places and people, and `instant_checkouts` corrects peaks.
"""
