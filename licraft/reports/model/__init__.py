"""The data models of reports, their periods, and the sentences that describe them."""
