"""What a site asks of its parent: the borrowing threshold, applied to the site as a whole.

The site wants enough seats to stay below its threshold, and at least its floor. It returns seats
that have been spare for a minute. While others are waiting, it keeps only the seats in use, and
exchanges those of the classes that they need for others.

Everything here is pure: no function reads a clock or changes an argument. Start at `model` and
`feature_plan`. Most features need only `single_class` and `lease_size`. Those with several classes
of seats use `mixed_uncontested` or `mixed_contested`, and then `trades`.
"""
