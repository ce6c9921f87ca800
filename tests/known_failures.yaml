# The seeds that are known to fail, by suite. `make soak` replays those of `consistency` and
# `simulation`, and fails if one passes, or fails without its `error`. tests/README.rst has the
# rule for other seeds, and docs/reference/known-faults.rst describes the faults for users.
# The known denials after ordinary sales need no seed, and are in tests/terms/ordinary_denials.txt.
# Two more faults of the class `late` have a test instead of a seed:
# * A slow election interrupts the probes of a flapping server, so its probation starts again. The
#   simulation reports "no server waits". See tests/scenario/failover/test_gray_failures.py.
# * After a minute of lost responses, a seat that nobody uses stays until it expires.
#   See tests/property/checkouts/test_seat_machine.py.
#
# class:
#   excess     more is granted than was sold
#   lost_seat  a holder loses its seat
#   denial     a request is denied, or waits indefinitely, although it could be served
#   late       a request is served, or a seat is freed, late
#   order      a request is served out of turn
#   figure     a view shows a wrong number
#   model      the manual does not cover the case, or the model is wrong

consistency:
  - seed: 20271658
    class: denial
    fault: A request waits beside an ended booking's step, after the product's price was replaced by two.
    error: left waiting for no reason
  - seed: 20271705
    class: denial
    fault: Holders of a replaced code also block the seats that a reservation for a version leaves free.
    error: denied with limit_reached for no reason
  - seed: 20270226
    class: denial
    fault: An offline seat of a replaced code blocks its edition and its version, which is reserved. `free` rightly
      shows what the pool would grant.
    error: too few free in free
  - seed: 20270104979
    class: denial
    fault: An offline seat is not extended after its code was sold again with another option, while all its seats were held.
    error: renewal denied for no reason
  - seed: 20270108785
    class: denial
    fault: Holders of a replaced code block both the code with their edition and the code with their version, which a proof needs.
    error: denied with no_seats for no reason
  - seed: 20270109350
    class: denial
    fault: A named user's place follows a replacement with another edition, and the old edition then takes a second place.
      The views rightly show both, and the second is not free for others.
    error: wrong assigned in the API

consistency --sites:
  - seed: 20270260
    class: denial
    fault: A job step waits after the license was reduced.
    error: left waiting for no reason
  - seed: 46497
    class: denial
    fault: A free seat is denied.
    error: denied with no_seats for no reason
  - seed: 20280269
    class: denial
    fault: A request waits at a site beside an offline seat whose code was replaced.
    error: left waiting for no reason
  - seed: 20270105078
    class: denial
    fault: A site's request waits although the codes of two vendor keys have its units, beside an offline seat at the parent.
      That product's claim names no key, and a lease always needs room for proofs.
    error: left waiting for no reason
  - seed: 20270105898
    class: denial
    fault: A running seat at a site is denied a newer version, whose seat another site uses for an older one, in a full pool.
    error: denied with no_seats for no reason
  - seed: 20270110086
    class: denial
    fault: A job step is denied a newer version, whose seat a site uses for an older one, in a full pool. The site needs
      a free seat before it returns that one, and the booking's idle seat is not free.
    error: left waiting for no reason
  - seed: 20270106203
    class: denial
    fault: A site does not extend an offline seat just after seats were retired, although a checkin at the parent has made room.
    error: renewal denied for no reason
  - seed: 20270013
    class: order
    fault: A later request is served first at a site whose feature has several codes.
    error: served out of turn

simulation --scenario sites:
  - seed: 20270105021
    class: order
    fault: A site whose feature has several codes queues only its first request until another pool waits too.
    error: "unfair: "

# For property tests, the seed is that of --hypothesis-seed, with the profile `soak`.
tests/property/checkouts/test_waiting_machine.py::TestOrder::runTest:
  - seed: 20270102
    class: order
    fault: Seats for several requests return at once. All of them are served, but their servers grant in parallel,
      so a later one can be first by a fraction of a second.
    error: = turn(WaitingClient(
  - seed: 20270105000
    class: order
    fault: A server restarts at once, and its requests return in any order. A later one gets a seat that was collected
      for the first request, which is still on its way to another server.
    error: = turn(WaitingClient(
